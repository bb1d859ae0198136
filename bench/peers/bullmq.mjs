// BullMQ with its backend for PostgreSQL. Finished jobs are deleted.

import { NOTE, main, peer } from './shell.mjs'

const { Queue, Worker, createPostgresBackend } = peer('bullmq')
const QUEUE = 'noop'
const OPTIONS = { removeOnComplete: true }

async function opened (url, more = {}) {
  const queue = new Queue(QUEUE, { connection: { connectionString: url, ...more } }, createPostgresBackend)
  await queue.waitUntilReady()
  return queue
}

main({
  async setup (url) {
    await (await opened(url, { migrate: true })).close()
  },

  async producer (url) {
    const queue = await opened(url)
    return {
      one: (n) => queue.add(QUEUE, { n, note: NOTE }, OPTIONS),
      many: (count) => queue.addBulk(
        Array.from({ length: count }, (_, n) => ({ name: QUEUE, data: { n, note: NOTE }, opts: OPTIONS }))
      )
    }
  },

  async work (url, concurrency, clock) {
    const options = { connection: { connectionString: url }, concurrency, autorun: false }
    const worker = new Worker(QUEUE, async ({ data }) => clock.seen(data.n), options, createPostgresBackend)
    worker.on('error', (error) => console.error(error))
    await worker.waitUntilReady()
    await clock.go()
    await worker.run()
  }
})
