// Tests the progress display and the exit status of commands that wait for a service.

import t from 'tap'
import type { ServiceJson, TaskJson } from '../../../../agent/cli/api-json.ts'
import { progressWriter } from '../../../../agent/cli/output/progress-lines.ts'
import { writersOf } from '../../../../agent/cli/output/terminal-text.ts'
import { progressView } from '../../../../agent/cli/services/progress-views.ts'
import { observe, type Watch } from '../../../../agent/cli/services/service-watch.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

function screen(options: { isTty: boolean; columns?: number; rows?: number }) {
  let text = ''
  const output = {
    ...options,
    drained: () => Promise.resolve(),
    onResize: () => () => undefined,
    ...writersOf((more) => {
      text += more
    }),
  }
  const write = progressWriter(output, { isQuiet: false })
  const taken = (): string => {
    const now = text
    text = ''
    return now
  }
  return { write, taken }
}

const task = (slot: number, state: string, fields: object = {}): TaskJson => ({
  ID: `task${slot}`,
  ServiceID: 'svc',
  Slot: slot,
  NodeID: 'n1',
  DesiredState: 'running',
  Status: { State: state },
  ...fields,
})
const service = (mode: object, fields: object = {}): ServiceJson => ({
  ID: 'svc',
  Spec: { Mode: mode },
  ...fields,
})
const nodes = new Set(['n1', 'n2'])

t.test('a replicated service shows a summary line and one line for each slot', async (t) => {
  const { write, taken } = screen({ isTty: false })
  const web = service({ Replicated: { Replicas: 2 } })
  const view = progressView(web, write)
  const look = (tasks: readonly TaskJson[], isRollback = false): boolean =>
    view({ service: web, tasks, nodes, isRollback })
  t.notOk(look([]))
  t.equal(taken(), 'overall progress: 0 out of 2 tasks\n1/2:  \n2/2:  \n')
  t.notOk(
    look([
      task(4, 'running'),
      task(7, 'preparing', { Status: { State: 'failed', Err: 'no\nway' } }),
    ]),
  )
  t.equal(taken(), '2/2: no way\noverall progress: 1 out of 2 tasks\n')
  t.ok(look([task(4, 'running'), task(7, 'running')], true))
  t.equal(taken(), 'overall progress: rolling back update: 2 out of 2 tasks\n')
  t.ok(look([task(4, 'running'), task(7, 'running')]))
  t.equal(taken(), '', 'a converged service is not drawn again')
  t.notOk(look([task(4, 'running'), task(7, 'starting')]))
  t.equal(taken(), 'overall progress: 1 out of 2 tasks\n')
})

t.test('a download appears in the line of its task, or in the summary of many tasks', async (t) => {
  const Status = { State: 'preparing', ImageDownload: { Message: 'downloading 1 kB' } }
  const cases = [
    [1, '1/1: preparing (downloading 1 kB)\n'],
    [21, 'overall progress: 0 out of 21 tasks (downloading 1 kB)\n'],
  ] as const
  for (const [Replicas, want] of cases) {
    const { write, taken } = screen({ isTty: false })
    const web = service({ Replicated: { Replicas } })
    const view = progressView(web, write)
    const input = { service: web, nodes, isRollback: false }
    view({ ...input, tasks: [] })
    taken()
    view({ ...input, tasks: [task(1, 'preparing', { Status })] })
    t.equal(taken(), want)
  }
})

t.test('when a slot has two tasks, the task that is not shutting down counts', async (t) => {
  const { write, taken } = screen({ isTty: false })
  const web = service({ Replicated: { Replicas: 1 } })
  const view = progressView(web, write)
  const leaving = task(1, 'running', { DesiredState: 'shutdown' })
  const input = { service: web, nodes, isRollback: false }
  t.notOk(view({ ...input, tasks: [leaving, task(1, 'ready')] }))
  t.notOk(
    view({ ...input, tasks: [task(1, 'running', { NodeID: 'gone' })] }),
    'a task on a down node does not count',
  )
  t.ok(view({ ...input, tasks: [task(1, 'running'), leaving] }))
  t.match(taken(), 'overall progress: 1 out of 1 tasks\n')
})

/** Interprets the escape sequences of the progress writer, and returns the rows of the terminal. */
function render(text: string): readonly string[] {
  let rows = ['']
  let at = 0
  const tokens = text.replaceAll('\x1b', '~').matchAll(/~\[(\d*)([ABKJ])|\n|[^~\r\n]+/g)
  for (const [token, count, command] of tokens) {
    if (command === 'A') at -= Number(count)
    else if (command === 'B') at += Number(count)
    else if (command === 'K') rows[at] = ''
    else if (command === 'J') rows = rows.slice(0, at)
    else if (token === '\n') at++
    else rows[at] = (rows[at] ?? '') + token
  }
  return rows.map((row) => row.trimEnd())
}

const reason =
  'no suitable node (scheduling constraints not satisfied on 3 nodes; insufficient resources on 1 node): no node meets node.labels.zone == east'

t.test('a reason that is wider than the terminal is wrapped and shown in full', async (t) => {
  for (const columns of [40, 80, 100]) {
    const { write, taken } = screen({ isTty: true, columns })
    write({ id: '1/2', action: 'new' })
    write({ id: '2/2', action: 'new' })
    write({ id: '1/2', action: reason })
    write({ id: '2/2', action: 'x'.repeat(250) })
    write({ id: '1/2', action: reason })
    const text = taken()
    const rows = render(text)
    t.ok(
      rows.every((row) => row.length < columns),
      `no row is wider than ${columns} columns`,
    )
    t.equal(
      rows.join('').replaceAll(' ', ''),
      `1/2:${reason}2/2:${'x'.repeat(250)}`.replaceAll(' ', ''),
    )
    write({ id: '1/2', action: 'running' })
    write({ id: '2/2', action: 'running' })
    t.strictSame(render(text + taken()), ['1/2: running', '2/2: running'], 'extra rows are erased')
  }
})

t.test('a line that has scrolled off the screen is drawn again only when it changes', async (t) => {
  const { write, taken } = screen({ isTty: true, columns: 100, rows: 4 })
  for (const id of ['1/2', '2/2']) write({ id, action: reason })
  taken()
  write({ id: '1/2', action: reason })
  t.equal(taken(), '')
  write({ id: '1/2', action: 'running' })
  t.equal(taken(), '\n\x1b[1A\x1b[2K\r1/2: running \r\x1b[1B')
})

t.test('on a terminal each line is rewritten in place', async (t) => {
  const { write, taken } = screen({ isTty: true, columns: 150 })
  const web = service({ Replicated: { Replicas: 1 } })
  const view = progressView(web, write)
  view({ service: web, tasks: [], nodes, isRollback: false })
  t.equal(
    taken(),
    '\n\x1b[1A\x1b[2K\roverall progress: 0 out of 1 tasks \r\x1b[1B' +
      '\n\x1b[1A\x1b[2K\r1/1:   \r\x1b[1B' +
      '\x1b[2A\x1b[2K\roverall progress: 0 out of 1 tasks \r\x1b[2B',
  )
  view({ service: web, tasks: [task(1, 'pending')], nodes, isRollback: false })
  t.match(
    taken(),
    '\x1b[1A\x1b[2K\r1/1: pending   [================>                                  ] \r\x1b[1B',
  )
  const narrow = screen({ isTty: true, columns: 80 })
  narrow.write({ id: 'a', action: 'x', current: 1, total: 9 })
  t.equal(narrow.taken(), '\n\x1b[1A\x1b[2K\ra: x \r\x1b[1B', 'a narrow terminal shows no bar')
})

t.test(
  'a global service converges when its tasks run, and a job when its tasks complete',
  async (t) => {
    const { write, taken } = screen({ isTty: false })
    const input = { nodes, isRollback: false }
    const everywhere = service({ Global: {} })
    const global = progressView(everywhere, write)
    t.notOk(global({ ...input, service: everywhere, tasks: [] }))
    t.equal(taken(), 'overall progress: waiting for new tasks\n')
    const both = [task(0, 'running'), task(0, 'running', { NodeID: 'n2' })]
    t.ok(global({ ...input, service: everywhere, tasks: both }))
    t.equal(taken(), 'overall progress: 0 out of 2 tasks\noverall progress: 2 out of 2 tasks\n')

    const status = { JobStatus: { JobIteration: { Index: 3 } } }
    const once = { JobIteration: { Index: 3 } }
    const job = service({ ReplicatedJob: { MaxConcurrent: 1, TotalCompletions: 2 } }, status)
    const view = progressView(job, write)
    t.notOk(view({ ...input, service: job, tasks: [task(0, 'running', once), task(1, 'new', {})] }))
    t.equal(
      taken(),
      'active tasks: 0 out of 1 tasks\n1/2:  \n2/2:  \nactive tasks: 1 out of 1 tasks\n',
    )
    const ended = [task(0, 'complete', once), task(1, 'complete', once)]
    t.ok(view({ ...input, service: job, tasks: ended }))
    t.equal(taken(), 'active tasks: 0 out of 0 tasks\n')
    const half = [task(0, 'complete', once), task(1, 'failed', once)]
    t.throws(() => view({ ...input, service: job, tasks: half }), {
      message: 'job failed: 1 of 2 tasks did not complete',
    })
    taken()

    const all = service({ GlobalJob: {} }, status)
    const each = progressView(all, write)
    t.notOk(each({ ...input, service: all, tasks: [] }))
    t.notOk(each({ ...input, service: all, tasks: [task(0, 'running', once)] }))
    t.ok(each({ ...input, service: all, tasks: [task(0, 'complete', once)] }))
    t.equal(taken(), 'job progress: waiting for tasks\n')
  },
)

/**
 * Starts a fake manager whose task is running after the service has been fetched `runningAt` times.
 */
async function startManager(runningAt: number, fields: (look: number) => object = () => ({})) {
  let looks = 1
  return startApiServer({
    'POST /services/': () => ({ body: {} }),
    'GET /services/': () => ({ body: service({ Replicated: { Replicas: 1 } }) }),
    'GET /services': () => ({ body: [service({ Replicated: { Replicas: 1 } }, fields(++looks))] }),
    'GET /tasks': () => ({ body: [task(1, looks >= runningAt ? 'running' : 'starting')] }),
    'GET /nodes': () => ({ body: [{ ID: 'n1', Status: { State: 'ready' } }] }),
  })
}

t.test('a command waits until the service has been stable for five seconds', async (t) => {
  const server = await startManager(3)
  t.teardown(server.close)
  const { exitCode, out } = await run(['-H', server.host, 'service', 'scale', 'web=1'])
  t.equal(exitCode, 0)
  const waits = out.match(/Waiting \d/g) ?? []
  t.strictSame(
    [5, 4, 3, 2, 1].map((seconds) => waits.filter((one) => one === `Waiting ${seconds}`).length),
    [1, 1, 1, 1, 1],
  )
  t.ok(out.startsWith('web scaled to 1\noverall progress: 0 out of 1 tasks\n1/1:  \n'))
  t.ok(out.endsWith('tasks are stable...\nverify: Service web converged\n'))
})

t.test(
  'Ctrl-C leaves the update running and prints the command that shows its progress',
  async (t) => {
    const server = await startManager(99)
    t.teardown(server.close)
    const args = ['-H', server.host, 'service', 'update', '--force', 'web']
    const { exitCode, out } = await run(args, { interruptAtSleep: 2 })
    t.equal(exitCode, 130)
    t.match(
      out,
      'Operation continuing in background.\nUse `agent service ps web` to check progress.\n',
    )
  },
)

t.test('a command waits while the manager keeps an update open for a silent node', async (t) => {
  const watch: Watch = { change: { id: 'svc', name: 'web', isChanged: true }, write: () => {} }
  const verdictAt = (nowMs: number, State: string) => {
    const web = service({ Replicated: { Replicas: 1 } }, { UpdateStatus: { State } })
    observe(watch, { service: web, tasks: [task(1, 'running')], nodes }, nowMs)
    return watch.verdict?.type
  }
  t.same(
    [verdictAt(0, 'updating'), verdictAt(60_000, 'updating'), verdictAt(61_000, 'completed')],
    [undefined, undefined, 'converged'],
  )
})

t.test('a single Ctrl-C stops waiting for all scaled services', async (t) => {
  const server = await startManager(99)
  t.teardown(server.close)
  const args = ['-H', server.host, 'service', 'scale', 'web=1', 'db=1']
  const { exitCode, out } = await run(args, { interruptAtSleep: 2 })
  t.equal(exitCode, 130)
  t.match(out, /^web scaled to 1\ndb scaled to 1\n/)
  t.match(out, /Use `agent service ps web` to check progress\.\n$/)
})

t.test('a paused update is an error, and a rollback is shown in the progress', async (t) => {
  const status = (State: string, Message: string) => ({ UpdateStatus: { State, Message } })
  const paused = await startManager(99, (look) =>
    look > 2 ? status('paused', 'task x failed') : {},
  )
  t.teardown(paused.close)
  const update = (host: string) => run(['-H', host, 'service', 'update', '--force', 'web'])
  const stopped = await update(paused.host)
  t.strictSame(
    [stopped.exitCode, stopped.err],
    [
      1,
      'service update paused: task x failed\nThe update of svc is paused. Run "agent service ps --no-trunc svc" to see the task errors.\n',
    ],
  )

  const back = await startManager(3, (look) =>
    look > 2 ? status('rollback_started', 'manually requested rollback') : {},
  )
  t.teardown(back.close)
  const { out } = await update(back.host)
  t.match(out, 'rollback: manually requested rollback\n')
  t.match(out, 'overall progress: rolling back update: 1 out of 1 tasks\n')
})

t.test('--quiet and --detach write no progress', async (t) => {
  const server = await startManager(1)
  t.teardown(server.close)
  for (const flag of ['--quiet', '--detach']) {
    const args = ['-H', server.host, 'service', 'update', '--force', flag, 'web']
    t.equal((await run(args)).out, 'web\n', flag)
  }
})
