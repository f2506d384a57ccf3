// Tests how a node stores, limits and reads its access logs.

import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { AccessLogs } from '../../../agent/node/access-logs.ts'
import type { WebReport } from '../../../net/balance/web/web-messages.ts'
import { AccessLog } from '../../../net/web/access-log.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const route = { path: '/', http: 'serve', isStripped: false, protocol: 'http' } as const
const routes = [{ ...route, upstream: 'shop:80', isLogged: true }]
const all = { stdout: false, stderr: false, follow: false }

function open(t: Test, directory: string, events: string[] = []): AccessLogs {
  const logs = new AccessLogs({
    directory,
    clock: systemClock,
    log: (_, event) => void events.push(event),
  })
  logs.setHosts({ sites: [{ name: 'shop.test', routes, isOrdered: false }], upstreams: [] })
  t.teardown(() => logs.close())
  return logs
}

function add(logs: AccessLogs, texts: readonly string[]): void {
  logs.add({ upstream: 'shop:80', lines: texts.map((text) => ({ ageMs: 0, text })), dropped: 0 })
}

async function read(logs: AccessLogs): Promise<readonly string[]> {
  const batches = await Array.fromAsync(logs.read('shop', all, new AbortController().signal))
  return batches.flat().map(({ data }) => Buffer.from(data).toString())
}

t.test('a follower gets the tail, and then each new line with a later time', async (t) => {
  const logs = open(t, scratchDirectory(t))
  const stop = new AbortController()
  add(logs, ['a', 'b'])
  const seen: string[] = []
  const times = new Set<string>()
  for await (const entries of logs.read('shop', { ...all, follow: true, tail: 1 }, stop.signal)) {
    seen.push(...entries.map(({ data }) => Buffer.from(data).toString()))
    for (const { time } of entries) times.add(time)
    if (seen.length === 1) add(logs, ['c', 'd'])
    else stop.abort()
  }
  t.same(seen, ['b', 'c', 'd'])
  t.equal(times.size, 3)
})

t.test('a follower waits for a log to appear, and fails when the agent stops', async (t) => {
  const logs = open(t, scratchDirectory(t))
  logs.setHosts({ sites: [], upstreams: [] })
  const { signal } = new AbortController()
  const reader = logs.read('shop', { ...all, follow: true }, signal)[Symbol.asyncIterator]()
  const first = reader.next()
  logs.setHosts({ sites: [{ name: 'shop.test', routes, isOrdered: false }], upstreams: [] })
  add(logs, ['a'])
  t.match(await first, { done: false })
  await logs.close()
  await t.rejects(reader.next(), { code: 'unavailable' })
})

t.test('the files are bounded and keep the newest lines', async (t) => {
  const directory = scratchDirectory(t)
  const logs = open(t, directory)
  for (let round = 0; round < 12; round++) {
    add(logs, Array(500).fill(`${round} ${'x'.repeat(1_000)}`))
    await read(logs)
  }
  const sizes = readdirSync(directory).map((name) => statSync(join(directory, name)).size)
  t.same(
    sizes.map((size) => size <= 2 * 1024 * 1024),
    [true, true],
  )
  t.match((await read(open(t, directory))).at(-1), /^11 /)
})

t.test('lines that the disk cannot take are counted', async (t) => {
  const logs = open(t, scratchDirectory(t))
  add(logs, Array(2_000).fill('x'.repeat(1_000)))
  const lines = await read(logs)
  t.match(lines.at(-1), `dropped ${2_000 - (lines.length - 1)} lines`)
})

t.test('a failed write is reported as an error and in the log', async (t) => {
  const events: string[] = []
  const logs = open(t, '/dev/null/logs', events)
  add(logs, Array(200).fill('x'.repeat(1_000)))
  t.match(await read(logs), [/dropped 200 lines/])
  t.same(events, ['access-log.failed'])
})

t.test('the web proxy counts the lines that exceed its rate limit', async (t) => {
  const log = new AccessLog({ nowMs: 0 })
  for (let count = 0; count < 2_050; count++) log.add('shop', 'x'.repeat(1_024))
  const reports: WebReport[] = []
  log.flush((report) => reports.push(report))
  t.match(reports, [{ batch: { lines: { length: 2_048 }, dropped: 2 } }])
})
