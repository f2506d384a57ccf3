// Tests the merged stream of a tab: its sources, backpressure from a slow browser, and reconnection
// to the agent.

import { mkdirSync } from 'node:fs'
import t from 'tap'
import { createApiServer } from '../../../../agent/api/server.ts'
import type { LogLine, StreamLine } from '../../../../agent/web-ui/browser/protocol.ts'
import { paceUsage } from '../../../../agent/web-ui/server/stream.ts'
import { type Look, openAnswer, openPage } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { serviceBody, type TestApi } from '../../api/api.ts'
import { runningUi } from './running-ui.ts'

const time = '2026-11-22T14:25:07.5Z'
const has = (type: StreamLine['type'], text: string) => (line: StreamLine) =>
  line.type === type && JSON.stringify(line).includes(text)

function entryOf({ backend }: TestApi, text: string, of = { service: 'web', slot: 2 }) {
  const { id: taskId, nodeId } = backend
    .stale()
    .view.all('task')
    .find(({ serviceName, slot }) => serviceName === of.service && slot === of.slot)
  return { taskId, nodeId, stream: 'stdout', time, data: Buffer.from(text) }
}

function logOf(look: Look, count: number): Promise<readonly LogLine[]> {
  return waitFor({ what: `${count} lines`, timeoutMs: 60_000 }, () => {
    const lines = look.lines.flatMap((line) => (line.type === 'log' ? line.lines : []))
    return lines.length >= count && lines
  })
}

t.test(
  'the overview, resource usage and events arrive on one stream and keep updating',
  async (t) => {
    const { link, api } = await runningUi(t)
    const look = await (await openPage(link)).look()
    const wanted = [has('overview', '"IsWhole"'), has('event', '"web"'), has('usage', '"AtMs"')]
    const describe = (): string => JSON.stringify(look.lines)
    const awaitAll = (all: typeof wanted) =>
      waitFor({ what: 'lines', timeoutMs: 60_000, describe }, () =>
        all.every((one) => look.lines.some(one)),
      )
    await awaitAll(wanted)
    t.match(look.lines[0], { type: 'hello', canRun: true })
    await api.ask('POST', '/services/create', serviceBody('db'))
    await awaitAll([has('overview', '"db"'), has('event', '"db.1"')])
    const begun = look.lines.flatMap((line) => (line.type === 'begun' ? [line.source] : []))
    t.same(begun.sort(), ['events', 'overview', 'usage'])
  },
)

t.test('log lines have a time, task and node, and long lines are truncated', async (t) => {
  const { link, api } = await runningUi(t)
  api.backend.written.push(
    entryOf(api, '<b>Grüße</b> \x1b[31m\n'),
    { ...entryOf(api, '\n', { service: 'web', slot: 1 }), stream: 'stderr' },
    entryOf(api, `${'ü'.repeat(100_000)}\n`),
  )
  const lines = await logOf(await (await openPage(link)).look('?logs=web'), 3)
  const [{ Description }] = await api.json('GET', '/nodes')
  const from = { atMs: Date.parse(time), node: Description.Hostname }
  t.strictSame(lines, [
    { ...from, task: 'web.2', text: '<b>Grüße</b> \x1b[31m' },
    { ...from, task: 'web.1', text: '', isStderr: true },
    { ...from, task: 'web.2', text: `${'ü'.repeat(4_095)}…` },
  ])
})

t.test('the log of a service with a TTY is split into lines', async (t) => {
  const { link, api } = await runningUi(t)
  const spec = serviceBody('shell')
  spec.TaskTemplate.ContainerSpec.TTY = true
  await api.ask('POST', '/services/create', spec)
  const texts = ['one\r\n', `${'x'.repeat(300_000)}\r\n`, 'three\r\n']
  api.backend.written.push(
    ...texts.map((text) => entryOf(api, text, { service: 'shell', slot: 1 })),
  )
  const lines = await logOf(await (await openPage(link)).look('?logs=shell'), 3)
  t.same(
    lines.map(({ text }) => text.slice(-5)),
    ['one', 'xxxx…', 'three'],
  )
})

t.test(
  'a failing source reports the reason and is retried while the other sources continue',
  async (t) => {
    const { link, api } = await runningUi(t)
    const look = await (await openPage(link)).look('?logs=db')
    t.same(await look.next('break', has('broken', 'logs')), {
      type: 'broken',
      source: 'logs',
      message: 'service db not found',
    })
    await api.ask('POST', '/services/create', serviceBody('db'))
    await look.next('log', has('begun', 'logs'))
    t.equal(look.lines.filter(({ type }) => type === 'broken').length, 1)
  },
)

t.test(
  'after the agent restarts, the same stream delivers a complete overview again',
  async (t) => {
    const { link, api } = await runningUi(t)
    const page = await openPage(link)
    const look = await page.look()
    await look.next('overview', has('overview', '"IsWhole"'))
    await api.close()
    await look.next('break', has('broken', 'Is the agent running?'))
    t.equal((await page.ask({ path: '/ports?service=web' })).status, 503)
    mkdirSync(api.directory)
    const { backend, socket: socketPath } = api
    const again = createApiServer({ backend, socketPath, engineSocket: undefined, log: () => {} })
    t.teardown(again.close)
    await again.listen()
    await look.next('begin', has('begun', 'overview'))
    await look.next('overview', has('overview', '"IsWhole"'))
  },
)

t.test('an overview stream that times out is reported as broken and reopened', async (t) => {
  const { link, pass } = await runningUi(t)
  const look = await (await openPage(link)).look()
  await look.next('overview', has('overview', '"IsWhole"'))
  pass(45_000)
  t.same(await look.next('break', ({ type }) => type === 'broken'), {
    type: 'broken',
    source: 'overview',
    message: 'the agent has not responded for 45 seconds',
  })
  await look.next('overview', has('overview', '"IsWhole"'))
  t.equal(look.lines.filter(({ type }) => type === 'broken').length, 1)
})

t.test(
  'a browser that stops reading pauses the log at its source until it reads again',
  async (t) => {
    const { link, api } = await runningUi(t)
    const entry = entryOf(api, `${'x'.repeat(1_000)}\n`)
    const written = { megabytes: 0, isOver: false }
    api.backend.logs = async function* (_tasks, _options, { signal }) {
      try {
        for (; written.megabytes < 200 && !signal.aborted; written.megabytes += 0.1) {
          yield Array(100).fill(entry)
        }
      } finally {
        written.isOver = true
      }
    }
    const { headers } = await openPage(link)
    const answer = await openAnswer(link, { path: '/stream?logs=web', headers })
    const looks: number[] = []
    await waitFor({ what: 'standstill', timeoutMs: 120_000, everyMs: 100 }, () => {
      looks.push(written.megabytes)
      return written.megabytes > 0 && looks.at(-10) === written.megabytes
    })
    const stopped = written.megabytes
    t.ok(stopped < 50, `${Math.round(stopped)} MB, most of them in the kernel's buffers`)
    answer.resume()
    await waitFor({ what: 'more', timeoutMs: 60_000 }, () => written.megabytes > stopped + 1)
    answer.destroy()
    await waitFor({ what: 'end of the log', timeoutMs: 60_000 }, () => written.isOver)
    t.ok(written.megabytes < 200, 'disconnecting stops the log')
  },
)

t.test('a large cluster gets fewer usage snapshots', async (t) => {
  async function* minute(length: number) {
    for (let AtMs = 0; AtMs < 60_000; AtMs += 2_000)
      yield { type: 'usage', value: { AtMs, EveryMs: 2_000, Nodes: Array(length), Missed: [] } }
  }
  const sent = (nodes: number) => Array.fromAsync(paceUsage(minute(nodes)), ({ value }) => value)
  t.equal((await sent(12)).length, 30)
  t.same(
    (await sent(100)).map(({ AtMs, EveryMs }) => [AtMs, EveryMs]),
    [0, 2_000, 32_000].map((atMs) => [atMs, 30_000]),
  )
})
