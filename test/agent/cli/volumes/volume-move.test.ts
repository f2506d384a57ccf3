// Tests how `volume mv` follows a move, against a server that plays a script of responses.

import t, { type Test } from 'tap'
import { type Answer, startApiServer } from '../support/api-server.ts'
import { type MemoryOptions, run } from '../support/memory-io.ts'

const To = { ID: 'n2id', Hostname: 'n2' }
const state = (State: string, Phase = '', more = {}): Answer => ({
  body: { State, To, Phase, Message: `The move is ${State}.`, ...more },
})
const copying = (SentBytes: number): Answer =>
  state('moving', 'copying', { Progress: { ReadBytes: SentBytes, TotalBytes: 5e9, SentBytes } })

/** The last answer is repeated. Each poll takes 200 ms on the command's clock. */
async function move(t: Test, words: string, script: Answer[], options: MemoryOptions = {}) {
  const next = (): Answer => (script.length > 1 ? script.shift() : script[0])
  const server = await startApiServer({ 'POST /skep/volumes/': next, 'GET /skep/volumes/': next })
  t.teardown(server.close)
  const ended = await run(['-H', server.host, 'volume', 'mv', ...words.split(' ')], options)
  return { ...ended, requests: server.requests }
}

t.test('the output shows each phase, and the rate every five seconds', async (t) => {
  const rounds = Array.from({ length: 30 }, (_, at) => copying(at * 20e6))
  const ends = [state('moving', 'stopping'), state('starting', 'starting db.1'), state('done')]
  const { exitCode, out } = await move(t, 'data n2', [...rounds, ...ends])
  t.equal(exitCode, 0)
  t.strictSame(out.trimEnd().split('\n'), [
    'data: copying (0 kB of 5.0 GB read, 0 kB sent)',
    'data: copying (500 MB of 5.0 GB read, 500 MB sent, 100 MB/s)',
    'data: stopping',
    'data: starting db.1',
    'The move is done.',
  ])
})

t.test('the command keeps waiting while the cluster has no leader', async (t) => {
  const outage = Array(60).fill({ status: 503, body: { message: 'no leader' } })
  const ended = await move(t, '/srv/db n2', [copying(0), ...outage, state('done')])
  t.match(ended, { exitCode: 0, out: /respond again: .*no leader\nThe move is done/ })
  t.equal(ended.requests.at(-1)?.path, '/skep/volumes/%2Fsrv%2Fdb/move')
})

t.test('a failed move is an error, and a task that does not start is a warning', async (t) => {
  const failed = await move(t, 'data n2', [copying(0), state('failed')])
  t.match(failed, { exitCode: 1, err: /The move is failed/ })
  const stuck = await move(t, 'data n2', [state('starting', 'starting db.1')])
  t.match(stuck, { exitCode: 0, err: /WARNING: The move is starting\. Run "agent status"/ })
})

t.test('Ctrl-C and --detach leave the move running', async (t) => {
  const stopped = await move(t, 'data n2', [copying(0)], { interruptAtSleep: 2 })
  t.match(stopped, { exitCode: 130, out: /agent volume mv data n2/ })
  const { out, requests } = await move(t, '--detach --force data n2', [copying(0)])
  t.equal(out, 'data\n')
  t.strictSame(
    requests.map(({ method, body }) => [method, body]),
    [['POST', { Node: 'n2', Force: true }]],
  )
})

t.test('contradictory or missing arguments send no request', async (t) => {
  for (const words of ['data', '--cancel data n2', '--cancel -f data', '--from= data n2']) {
    const { exitCode, requests } = await move(t, words, [state('done')])
    t.strictSame([exitCode, requests], [1, []], words)
  }
})
