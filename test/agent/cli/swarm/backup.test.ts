// Tests the output, the key handling and the precondition checks of `backup`, `restore` and
// `recover`.

import t from 'tap'
import type { CliCommand } from '../../../../agent/cli/command.ts'
import { restoreSwarm } from '../../../../agent/cli/swarm/backup.ts'
import { keyFileFlag } from '../../../../agent/cli/swarm/swarm-flags.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const key = `SWMKEY-1-${'k'.repeat(43)}`

/** A variant of `agent restore` that does not start an agent. */
const restore: CliCommand = {
  type: 'command',
  name: 'restore',
  usage: '',
  short: '',
  arguments: { min: 1 },
  flags: [keyFileFlag, { name: 'advertise-addr', kind: 'string', help: '' }],
  run: restoreSwarm,
}

t.test(
  'backup prints a key only if a new key was generated, and says what the backup lacks',
  async (t) => {
    const made = await startApiServer({
      'POST /skep/backup': () => ({ body: Buffer.from('sealed'), headers: { 'skep-key': key } }),
    })
    t.teardown(made.close)
    const first = await run(['-H', made.host, 'backup', 'cluster.backup'])
    t.match(first.out, /^Saved the cluster state to cluster\.backup \(6 bytes\)\.\n/)
    t.match(first.out, 'The backup contains neither volume data nor images.')
    t.match(first.out, `    ${key}\n`)
    const locked = await startApiServer({ 'POST /skep/backup': () => ({ body: Buffer.from('x') }) })
    t.teardown(locked.close)
    const second = await run(['-H', locked.host, 'backup', 'cluster.backup'])
    t.match(second.out, "You need the cluster's unlock key to restore the backup.\n")
    const files = { 'a.key': 'not a key' }
    const wrong = await run(['-H', locked.host, 'backup', '--key-file', 'a.key', 'b'], { files })
    t.match(wrong, { exitCode: 1, err: /^--key-file a\.key: the file must contain a key/ })
  },
)

t.test('restore works only on a machine that is not part of a cluster', async (t) => {
  let state = 'active'
  const server = await startApiServer({
    'GET /info': () => ({ body: { Swarm: { LocalNodeState: state } } }),
    'POST /skep/restore': () => ({ body: 'n9id' }),
  })
  t.teardown(server.close)
  const files = { 'cluster.backup': '"sealed"' }
  const ask = () =>
    run(['-H', server.host, 'restore', 'cluster.backup'], { files, input: `${key}\n` }, [restore])
  t.match(await ask(), { exitCode: 1, err: /run "agent leave --force" first/ })
  t.equal(server.requests.length, 1, 'the backup was not sent')
  state = 'inactive'
  t.match(await ask(), { exitCode: 0, out: /This machine \(node n9id\) is now the only manager/ })
})

t.test('recover reports its plan with --dry-run, and its result otherwise', async (t) => {
  const plan = {
    Epoch: 2,
    Index: 90,
    Term: 7,
    Uncommitted: 1,
    Forgotten: ['m2', 'm3'],
    Services: 4,
    Nodes: 5,
  }
  const server = await startApiServer({
    'POST /skep/recover': () => ({ body: plan }),
    'GET /nodes/m2': () => ({ body: { Description: { Hostname: 'n2' } } }),
  })
  t.teardown(server.close)
  const dry = await run(['-H', server.host, 'recover', '--dry-run'])
  t.match(
    dry.out,
    'This node would become the only manager, in epoch 2, with 4 services and 5 nodes.\n',
  )
  t.match(dry.out, 'Its Raft log ends at entry 90 of term 7.')
  t.match(dry.out, 'Nothing was changed. To recover, run the command without --dry-run.\n')
  const done = await run(['-H', server.host, 'recover', '--yes-the-others-are-gone'])
  t.match(done.out, 'This node is now the only manager')
  for (const { out } of [dry, done])
    t.match(
      out,
      'no longer be managers: n2, m3. If one of them returns, it becomes a worker',
      'known nodes are named',
    )
  t.strictSame(
    server.requests.filter(({ method }) => method === 'POST').map(({ body }) => body),
    [
      { DryRun: true, Force: false, AdvertiseAddr: '' },
      { DryRun: false, Force: true, AdvertiseAddr: '' },
    ],
  )
})

t.test('a new key of a schedule is printed even if the first backup fails', async (t) => {
  const server = await startApiServer({
    'POST /skep/backup/schedule': () => ({ body: { Key: key } }),
    'POST /skep/backup/run': () => ({ status: 503, body: { message: 'the target is full' } }),
  })
  t.teardown(server.close)
  const backup = (...args: string[]) => run(['-H', server.host, 'backup', ...args])
  t.match(await backup('--schedule', '@daily'), { exitCode: 1, out: key, err: /target is full/ })
  const count = server.requests.length
  for (const args of [[], ['--now', 'file'], ['--now', '--show'], ['--schedule=off', '--keep=3']]) {
    t.match(await backup(...args), { exitCode: 1, err: /FILE/ }, args.join(' '))
  }
  t.equal(server.requests.length, count, 'invalid combinations send no request')
})
