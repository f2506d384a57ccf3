// Tests named join tokens on the manager's state machine: uses, labels, expiry, removal, the status
// of rejected joins, and the removal of workers that stay down.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type CredentialId, type NodeId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { encodeText } from '../../../core/base/text.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { Command } from '../../../core/command/command.ts'
import { removedTokensMax, tokensMax } from '../../../core/command/join-token.ts'
import { readmitCommand } from '../../../core/command/readmit.ts'
import { pendingJoinMsMax } from '../../../core/dispatch/pending-joins.ts'
import { asToken, type JoinTokenSpec } from '../../../core/object/access/credential.ts'
import { findTokenConditions } from '../../../core/status/token-conditions.ts'
import { create, open, spec } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const labels = { site: 'berlin' }
type Settings = Partial<JoinTokenSpec> & { readonly lifetimeMs?: number }

function addToken(cluster: SmallCluster, { lifetimeMs, ...more }: Settings = {}): CredentialId {
  const spec = { name: 'berlin', role: 'worker', labels, ...more } as const
  return asId(cluster.submit({ type: 'token.create', spec, secretHash: 'h', lifetimeMs }).id)
}

function joinOf(name: string, tokenId: CredentialId): Command {
  const keys = { worker: new Uint8Array(32) }
  const node = { id: asId<NodeId>(name), keys, address: '10.0.0.2' }
  return { type: 'node.join', ...node, role: 'worker', availability: 'active', tokenId }
}

function usesOf(cluster: SmallCluster, id: CredentialId): number | undefined {
  return asToken(cluster.view.get('credential', id))?.usedCount
}

t.test('concurrent, repeated and abandoned joins never exceed the uses of a token', async (t) => {
  for (let seed = 1; seed <= 20; seed++) {
    const [cluster, random] = [open(), numberedRandom(seed)]
    const id = addToken(cluster, { usesMax: 3 })
    const pick = (): string => `w${below(random, 8)}`
    let fullCount = 0
    for (let step = 0; step < 30; step++) {
      const node = cluster.view.get('node', pick())
      const action = below(random, 4)
      if (action === 0) cluster.changeLeader()
      else if (action === 1 && node) cluster.submit({ type: 'node.forget', id: node.id })
      else cluster.submitAtOnce([pick(), pick(), pick()].map((name) => joinOf(name, id)))
      const joined = cluster.view.all('node').filter((each) => each.id !== 'n1')
      const isLabelled = joined.every((each) => each.spec.labels['site'] === 'berlin')
      if (joined.length > 3 || joined.length !== usesOf(cluster, id) || !isLabelled) {
        t.fail(`seed ${seed}, step ${step}: ${joined.length} nodes, ${usesOf(cluster, id)} uses`)
      }
      if (joined.length === 3) fullCount++
    }
    t.ok(fullCount > 0, `seed ${seed} uses up the token`)
  }
})

t.test('only a join that never completes returns its use', async (t) => {
  const cluster = open()
  const id = addToken(cluster, { usesMax: 1 })
  cluster.submit(joinOf('lost', id))
  cluster.submit(joinOf('lost', id))
  t.throws(() => cluster.submit(joinOf('w1', id)), /berlin is used up \(its limit is 1 node\)/)
  cluster.advance(pendingJoinMsMax + minuteMs)
  cluster.submit(joinOf('w1', id))
  cluster.startWorker('w1')
  cluster.advance(1_000)
  t.throws(() => cluster.submit(joinOf('w1', id)), /used up/, 'a member cannot repeat its join')
  cluster.submit({ type: 'node.remove', id: asId('w1'), force: true })
  t.equal(usesOf(cluster, id), 1)
})

t.test('an unfinished join that switches to another token moves its use', async (t) => {
  const cluster = open()
  const first = addToken(cluster)
  const second = addToken(cluster, { name: 'paris', labels: { site: 'paris' } })
  cluster.submit(joinOf('w1', first))
  cluster.submit(joinOf('w1', second))
  t.same([usesOf(cluster, first), usesOf(cluster, second)], [0, 1])
  t.same(cluster.view.get('node', 'w1')?.spec.labels, { site: 'paris' })
})

t.test('expired, removed and revoked tokens are rejected with the reason', async (t) => {
  const cluster = open()
  const brief = addToken(cluster, { name: 'brief', lifetimeMs: 5_000 })
  const [removed, revoked] = [addToken(cluster), addToken(cluster, { name: 'old' })]
  cluster.submit(joinOf('early', brief))
  cluster.advance(5_000)
  t.throws(() => cluster.submit(joinOf('w1', brief)), /join token brief has expired: run/)
  t.doesNotThrow(() => cluster.submit(joinOf('early', brief)), 'a repeated request is answered')
  cluster.submit({ type: 'token.remove', id: removed })
  t.not(addToken(cluster), removed, 'the name is free again')
  t.throws(() => cluster.submit(joinOf('w1', removed)), /join token berlin was removed/)
  const update = (more: object): void => {
    const { version, spec, key } = present(cluster.view.cluster(), 'the cluster')
    const unlock = { freshUnlockKey: key.publicKey, isUnlockKeyRotated: false }
    cluster.submit({ type: 'cluster.update', version, spec, rotate: {}, ...unlock, ...more })
  }
  update({ rotate: { worker: 'new' } })
  t.doesNotThrow(() => cluster.submit(joinOf('w2', revoked)), 'token --rotate has no effect')
  update({ nextKey: { key: cluster.view.cluster()?.key } })
  t.throws(() => cluster.submit(joinOf('w1', revoked)), /old was revoked by "agent ca --rotate"/)
})

t.test('invalid settings, old managers and too many tokens are rejected', async (t) => {
  const old = new SmallCluster()
  old.stateLevel = 3
  old.startWorker('n1')
  old.advance(1_000)
  t.throws(() => addToken(old), /upgrade the agent of n1/)
  const cluster = open()
  addToken(cluster)
  const cases: readonly (readonly [Settings, RegExp])[] = [
    [{}, /berlin already exists/],
    [{ name: 'a b' }, /invalid token name "a b"/],
    [{ name: 'worker' }, /built-in token/],
    [{ usesMax: 0 }, /invalid --uses 0/],
    [{ lifetimeMs: 0 }, /invalid --expires 0s/],
    [{ lifetimeMs: 1e16 }, /from 1s to 36500d/],
    [{ removeAfterMs: -1_000 }, /invalid --remove-after -1s/],
    [{ removeAfterMs: 1_000, role: 'manager' }, /managers are never removed/],
  ]
  for (const [settings, message] of cases) t.throws(() => addToken(cluster, settings), message)
  for (let count = 1; count < tokensMax; count++) addToken(cluster, { name: `t${count}` })
  t.throws(() => addToken(cluster, { name: 'more' }), { code: 'resource-exhausted' })
  for (const { id } of [...cluster.view.all('credential')]) {
    cluster.submit({ type: 'token.remove', id })
  }
  t.equal(cluster.view.count('credential'), removedTokensMax)
})

t.test('a named token re-admits a removed node, but never takes over a member', async (t) => {
  const cluster = open()
  cluster.startWorker('w1')
  cluster.advance(1_000)
  const tokenId = addToken(cluster, { role: 'manager' })
  const readmit = (id: string): Command =>
    readmitCommand(cluster.view, {
      id: asId(id),
      key: new Uint8Array(32).fill(9),
      tokenRole: 'manager',
      tokenId,
      claim: undefined,
      address: '10.0.0.9',
      availability: 'active',
      index: 1,
    })
  t.throws(() => readmit('w1'), { code: 'permission-denied' })
  cluster.submit(readmit('gone'))
  t.match(cluster.view.get('node', 'gone')?.spec, { role: 'worker', labels })
  t.equal(usesOf(cluster, tokenId), 1)
})

t.test('status reports an expired token only while machines present it', async (t) => {
  const cluster = open()
  const id = addToken(cluster, { lifetimeMs: 1_000 })
  const messages = () => findTokenConditions(cluster.view, cluster).map(({ message }) => message)
  const reject = () => cluster.submit({ type: 'token.rejected', id, address: '10.0.0.2' })
  cluster.advance(2_000)
  t.same(messages(), [])
  reject()
  t.match(messages(), [/^Join token berlin has expired, so the machine at 10.0.0.2 could not/])
  const { entryCount } = cluster
  reject()
  t.equal(cluster.entryCount, entryCount, 'a retry is not written to the log')
  cluster.advance(15 * minuteMs)
  t.same(messages(), [])
  reject()
  t.equal(messages().length, 1)
  cluster.advance(1_000)
  cluster.submit(joinOf('w1', addToken(cluster, { name: 'new' })))
  t.same(messages(), [], 'the machine has joined with another token')
})

t.test('--remove-after removes workers that stay down, unless they have data', async (t) => {
  const cluster = open()
  const id = addToken(cluster, { removeAfterMs: 10 * minuteMs })
  const names = ['back', 'data', 'gone', 'plain', 'target']
  for (const name of names) {
    if (name !== 'plain') cluster.submit(joinOf(name, id))
    cluster.startWorker(name)
  }
  const mounts = [{ type: 'volume', source: 'db', target: '/db' }] as const
  const placement = { constraints: ['node.hostname==data'] }
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=pw\nSKEP_NODE=target')
  cluster.submit({ type: 'secret.create', spec: { name: 'backup', labels: {}, data } })
  create(cluster, spec('db', { container: { image: 'db', mounts }, placement }))
  cluster.submit({ type: 'token.remove', id })
  cluster.advance(5_000)
  for (const name of names) cluster.cut(name)
  const left = () => names.filter((name) => cluster.view.get('node', name) !== undefined)
  cluster.advance(5 * minuteMs)
  cluster.changeLeader()
  cluster.advance(4 * minuteMs)
  t.same(left(), names)
  cluster.repair('back')
  cluster.advance(3 * minuteMs)
  t.same(left(), ['back', 'data', 'plain', 'target'])
})
