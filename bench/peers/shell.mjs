// What the Node programs of peers share: their commands, the clock, what they print. See __init__.py.

import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'

export const NOTE = process.env.BENCH_NOTE // all are set by bench/tools/workload.py
export const FEATURE = process.env.BENCH_FEATURE
export const LIMIT = Number(process.env.BENCH_LIMIT)
export const KEYS = Number(process.env.BENCH_KEYS)
const REPORT_EVERY_MS = 50
const CONNECTIONS = 4

// The key of job n for FEATURE.
let unique = 0
export const key = (n) => FEATURE === 'unique' ? `job:${unique++}` : `account:${n % KEYS}`

// A peer's packages are in its own folder, not beside this file.
export const peer = createRequire(process.env.PEER_HOME + '/')

const now = () => Number(process.hrtime.bigint())
const report = (found) => process.stdout.write(JSON.stringify(found) + '\n')

// Reports a worker's runs to the bench.
class Clock {
  constructor (mode) {
    this.latency = mode === 'latency'
    this.done = this.first = this.last = 0
  }

  // Report that the worker is ready, and wait for the bench's line on stdin.
  async go () {
    const lines = createInterface({ input: process.stdin })
    const word = new Promise((resolve) => lines.once('line', resolve))
    report({ ready: true })
    await word
    if (this.latency) return
    let reported = 0
    setInterval(() => {
      if (this.done !== reported) {
        reported = this.done
        report({ done: this.done, first: this.first, last: this.last })
      }
    }, REPORT_EVERY_MS)
  }

  // A handler of job n has started.
  seen (n) {
    const at = now()
    if (this.latency) return report({ n, at })
    this.done++
    this.first ||= at
    this.last = at
  }
}

async function arrive (producers, count, rate) {
  const called = []
  const sent = []
  const arrivals = Float64Array.from({ length: count }, () => Math.random() * count / rate).sort().entries()
  const began = now()
  await Promise.all(producers.map(async (producer) => {
    for (const [n, at] of arrivals) {
      const ms = at * 1e3 - (now() - began) / 1e6
      if (ms >= 0.5) await sleep(ms)
      called[n] = now()
      await producer.one(n)
      sent[n] = now()
    }
  }))
  return { called, sent }
}

export async function main (program) {
  const [command, url, ...words] = process.argv.slice(2)
  if (command === 'setup') {
    await program.setup(url)
    process.exit(0)
  }
  if (command === 'work') return program.work(url, Number(words[0]), new Clock(words[1]))
  const producer = await program.producer(url)
  const [count, ...rest] = words.map(Number)
  if (command === 'fill') {
    if (rest[1]) await producer.many(rest[1])
    const began = now()
    for (let call = 0; call < (rest[0] ?? 1); call++) await producer.many(count)
    report({ seconds: (now() - began) / 1e9 })
  } else if (command === 'single') {
    await producer.one(0)
    const began = now()
    for (let n = 0; n < count; n++) await producer.one(n)
    report({ seconds: (now() - began) / 1e9 })
  } else if (command === 'produce') {
    const called = []
    const sent = []
    for (let n = 0; n < count; n++) {
      await sleep(rest[0] + Math.random() * (rest[1] - rest[0]))
      called.push(now())
      await producer.one(n)
      sent.push(now())
    }
    report({ called, sent })
  } else if (command === 'arrive') {
    const producers = [producer]
    while (producers.length < CONNECTIONS) producers.push(await program.producer(url))
    report(await arrive(producers, count, rest[0]))
  } else {
    throw new Error(`no such command: ${command}`)
  }
  process.stdout.write('', () => process.exit(0)) // a long report is written in parts
}
