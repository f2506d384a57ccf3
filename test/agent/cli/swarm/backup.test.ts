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

t.test('a backup shows the key that was made for it, and only then', async (t) => {
  const made = await startApiServer({
    'POST /skep/backup': () => ({ body: Buffer.from('sealed'), headers: { 'skep-key': key } }),
  })
  t.teardown(made.close)
  const first = await run(['-H', made.host, 'backup', 'cluster.backup'])
  t.match(first.out, /^Saved the cluster to cluster\.backup, 6 bytes\.\n/)
  t.match(first.out, `    ${key}\n`)
  const locked = await startApiServer({ 'POST /skep/backup': () => ({ body: Buffer.from('x') }) })
  t.teardown(locked.close)
  const second = await run(['-H', locked.host, 'backup', 'cluster.backup'])
  t.match(second.out, "It can be decrypted with the cluster's unlock key.\n")
  const files = { 'a.key': 'not a key' }
  const wrong = await run(['-H', locked.host, 'backup', '--key-file', 'a.key', 'b'], { files })
  t.match(wrong, { exitCode: 1, err: /^--key-file a\.key: it has to hold a key/ })
})

t.test('only a machine without a cluster is restored', async (t) => {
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
  t.equal(server.requests.length, 1, 'nothing was sent')
  state = 'inactive'
  t.match(await ask(), { exitCode: 0, out: /This machine is manager n9id now/ })
})

t.test('recover says what it would do, or has done', async (t) => {
  const plan = { Epoch: 2, Index: 90, Uncommitted: 1, Forgotten: ['m2'], Services: 4, Nodes: 5 }
  const server = await startApiServer({ 'POST /skep/recover': () => ({ body: plan }) })
  t.teardown(server.close)
  const dry = await run(['-H', server.host, 'recover', '--dry-run'])
  t.match(dry.out, 'This manager would go on alone, in epoch 2, with 4 services and 5 nodes.\n')
  t.match(dry.out, 'Nothing was changed: run it again without --dry-run.\n')
  const done = await run(['-H', server.host, 'recover', '--yes-the-others-are-gone'])
  t.match(done.out, 'This manager goes on alone')
  t.strictSame(
    server.requests.map(({ body }) => body),
    [
      { DryRun: true, Force: false, AdvertiseAddr: '' },
      { DryRun: false, Force: true, AdvertiseAddr: '' },
    ],
  )
})
