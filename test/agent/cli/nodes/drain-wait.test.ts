// Tests the output and the exit code of `node update --availability drain --wait`.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const task = (Slot: number, State: string) => ({
  ID: `t${Slot}`,
  ServiceID: 's-id',
  NodeID: 'n-id',
  Slot,
  Status: { State },
  DesiredState: 'running',
})

async function open(answers: readonly (readonly unknown[])[], volumes: unknown[][] = []) {
  let asked = 0
  return startApiServer({
    'GET /nodes/': () => ({
      body: { ID: 'n-id', Version: { Index: 1 }, Spec: { Role: 'worker' } },
    }),
    'POST /nodes/': () => ({ body: {} }),
    'GET /services/': () => ({ body: { ID: 's-id', Spec: { Name: 'web' } } }),
    'GET /skep/volumes': () => ({ body: { Volumes: volumes.shift() } }),
    'GET /tasks': () => ({ body: answers[Math.min(asked++, answers.length - 1)] }),
  })
}

const drain = ['node', 'update', '--availability', 'drain', '--wait', 'n1'] as const

t.test(
  '--wait returns when the node is empty, and prints each list of remaining tasks once',
  async (t) => {
    const both = [task(1, 'running'), task(2, 'running'), task(3, 'failed')]
    const server = await open([both, both, [task(2, 'running')], [task(2, 'shutdown')]])
    t.teardown(server.close)
    t.same(await run(['-H', server.host, ...drain]), {
      exitCode: 0,
      out: 'n1\n',
      err: 'waiting for web.1, web.2\nwaiting for web.2\n',
    })
  },
)

t.test('after Ctrl-C, --wait reports that the drain continues', async (t) => {
  const server = await open([[task(1, 'running')]])
  t.teardown(server.close)
  const ended = await run(['-H', server.host, ...drain], { interruptAtSleep: 2 })
  t.match(ended, { exitCode: 130, out: '', err: /waiting for web\.1\nThe node continues to drain/ })
})

t.test('--wait is rejected without --availability drain', async (t) => {
  const server = await open([[]])
  t.teardown(server.close)
  const ended = await run(['-H', server.host, 'node', 'update', '--wait', 'n1'])
  t.match(ended, { exitCode: 1, err: '--wait requires --availability drain\n' })
})

t.test('--timeout ends --wait with status 1, and names the remaining tasks', async (t) => {
  const server = await open([[task(1, 'running')]])
  t.teardown(server.close)
  const ended = await run(['-H', server.host, ...drain, '--timeout=1m'])
  t.match(ended, { exitCode: 1, err: /still waiting for web\.1 after 1m/ })
})

t.test('--wait also waits for a volume that is leaving the node', async (t) => {
  const moving = { Name: 'data', Role: 'primary', Group: { Move: { Phase: 'flushing' } } }
  const server = await open([[]], [[moving], [moving], [{ ...moving, Role: 'copy' }]])
  t.teardown(server.close)
  const ended = await run(['-H', server.host, ...drain])
  t.same(ended, { exitCode: 0, out: 'n1\n', err: 'waiting for the move of volume data\n' })
})

t.test(
  '--wait does not take a failed request for the end of a move, unless the node is down',
  async (t) => {
    const states = ['ready', 'ready', 'ready', 'down']
    const server = await startApiServer({
      'GET /nodes/': () => ({
        body: {
          ID: 'n-id',
          Version: { Index: 1 },
          Spec: { Role: 'worker' },
          Status: { State: states.shift() },
        },
      }),
      'POST /nodes/': () => ({ body: {} }),
      'GET /skep/volumes': () => ({ status: 503, body: { message: 'n1 does not respond' } }),
      'GET /tasks': () => ({ body: [] }),
    })
    t.teardown(server.close)
    const ended = await run(['-H', server.host, ...drain])
    t.same(ended, { exitCode: 0, out: 'n1\n', err: "waiting for the list of the node's volumes\n" })
  },
)

t.test('on a terminal, a drain names the services that it strands before it begins', async (t) => {
  const risks = ['db.1 stops and waits for n1.']
  const server = await startApiServer({
    'GET /skep/nodes/n1/drain': () => ({ body: { Risks: risks } }),
    'GET /nodes/': () => ({ body: { ID: 'n-id' } }),
    'POST /nodes/': () => ({ body: { Warnings: risks } }),
  })
  t.teardown(server.close)
  const words = ['-H', server.host, 'node', 'update', '--availability', 'drain', 'n1']
  const pauses: boolean[] = []
  const onSleep = async () =>
    void pauses.push(server.requests.some(({ method }) => method === 'POST'))
  const { err } = await run(words, { isTty: true, onSleep, env: { NO_COLOR: '1' } })
  t.match(err, /^WARNING: db\.1 stops .*\nThe drain begins in 10 seconds.*\n$/)
  t.strictSame(pauses, [false], 'the command pauses before the change')
  await run(words, { onSleep })
  risks.pop()
  await run(words, { isTty: true, onSleep })
  t.equal(pauses.length, 1, 'a script and a harmless drain do not pause')
})
