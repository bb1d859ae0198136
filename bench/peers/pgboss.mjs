// pg-boss: keeps fetching batches while they come back full, and wakes by LISTEN.
//
// Jobs with keys rarely fill a batch, and work() would then sleep for half a second. So they get a loop of fetch() and
// complete(), which is much faster.

import { setTimeout as sleep } from 'node:timers/promises'
import { FEATURE, LIMIT, NOTE, key, main, peer } from './shell.mjs'

const { PgBoss } = peer('pg-boss')
const QUEUE = 'noop'
const POLICY = { order: 'key_strict_fifo', unique: 'exclusive' }[FEATURE] ?? 'standard'
const keyed = (n) => FEATURE && (FEATURE === 'limit' ? { group: { id: key(n) } } : { singletonKey: key(n) })

async function fetchForEver (boss, batchSize, handler) {
  for (;;) {
    const jobs = await boss.fetch(QUEUE, { batchSize, ...(LIMIT ? { groupConcurrency: LIMIT } : {}) })
    await handler(jobs)
    await (jobs.length ? boss.complete(QUEUE, jobs.map(({ id }) => id)) : sleep(5))
  }
}

async function started (url, max, options = {}) {
  const boss = new PgBoss({ connectionString: url, max, useListenNotify: true, ...options })
  boss.on('error', (error) => console.error(error))
  await boss.start()
  return boss
}

main({
  async setup (url) {
    const boss = await started(url, 2)
    await boss.createQueue(QUEUE, { notify: true, policy: POLICY })
    await boss.stop({ graceful: false })
  },

  async producer (url) {
    const boss = await started(url, 1, { supervise: false, schedule: false })
    return {
      one: (n) => boss.send(QUEUE, { n, note: NOTE }),
      many: (count) => boss.insert(QUEUE, Array.from({ length: count }, (_, n) => ({ data: { n, note: NOTE }, ...keyed(n) })))
    }
  },

  async work (url, concurrency, clock) {
    const boss = await started(url, 4)
    const options = clock.latency
      ? { batchSize: 1, localConcurrency: 1, pollingIntervalSeconds: 0.5 }
      : { batchSize: concurrency, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 }
    const handler = async (jobs) => { for (const { data } of jobs) clock.seen(data.n) }
    if (clock.latency) {
      await boss.work(QUEUE, options, handler)
      await clock.go()
    } else {
      await clock.go()
      await (FEATURE ? fetchForEver(boss, concurrency, handler) : boss.work(QUEUE, options, handler))
    }
  }
})
