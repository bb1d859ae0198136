// graphile-worker: batches by its local queue and batched completion, as its page on performance says.

import { FEATURE, KEYS, NOTE, key, main, peer } from './shell.mjs'

const { makeWorkerUtils, run, Logger } = peer('graphile-worker')
const quiet = new Logger(() => () => {})
const keyed = (n) => FEATURE && { [FEATURE === 'order' ? 'queueName' : 'jobKey']: key(n) }

main({
  async setup (url) {
    const utils = await makeWorkerUtils({ connectionString: url, logger: quiet })
    await utils.migrate()
    await utils.release()
  },

  async producer (url) {
    const utils = await makeWorkerUtils({ connectionString: url, logger: quiet, maxPoolSize: 1 })
    return {
      one: (n) => utils.addJob('noop', { n, note: NOTE }),
      many: (count) => utils.addJobs(
        Array.from({ length: count }, (_, n) => ({ identifier: 'noop', payload: { n, note: NOTE }, ...keyed(n) })))
    }
  },

  async work (url, concurrency, clock) {
    // Imports and a first connection; its workers look for jobs as soon as they are started.
    const utils = await makeWorkerUtils({ connectionString: url, logger: quiet })
    await utils.withPgClient((client) => client.query('select 1'))
    const throughput = { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 }
    // With one named queue, a worker finds it still locked after each job, and by default sleeps for 2 s.
    const tuning = FEATURE === 'order' && KEYS === 1 ? { pollInterval: 1 } : throughput
    const options = {
      connectionString: url,
      logger: quiet,
      noHandleSignals: true,
      taskList: { noop: async ({ n }) => { clock.seen(n) } },
      preset: { worker: { concurrentJobs: concurrency, maxPoolSize: 10, ...(clock.latency ? {} : tuning) } }
    }
    if (clock.latency) {
      await run(options)
      await clock.go()
    } else {
      await clock.go()
      await run(options)
    }
  }
})
