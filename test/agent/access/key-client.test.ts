// Tests the connections of access keys against a real listener on loopback. The listener's keys are
// a table, and its streams echo their input. test/e2e/api/access-keys.test.ts uses a cluster.

import { once } from 'node:events'
import type { Duplex } from 'node:stream'
import t, { type Test } from 'tap'
import { createKeyClient } from '../../../agent/access/key-client.ts'
import { systemClock as clock } from '../../../agent/base/clock.ts'
import { chooseHost, hostDefault, keyHost } from '../../../agent/cli/daemon-host.ts'
import { asDuplex } from '../../../agent/peers/stream-duplex.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { CredentialId } from '../../../core/base/id.ts'
import { createPeers } from '../../../net/cluster/peers.ts'
import type { Address } from '../../../net/cluster/tcp.ts'
import type { CertificateRole } from '../../../net/secure/certificate.ts'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import {
  clusterDigest,
  formatJoinToken,
  makeJoinSecret,
  parseJoinToken,
} from '../../../net/secure/join-token.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'

// The cases mostly wait for the grace periods and delays of their own listeners.
t.jobs = 8

const cluster = makeClusterKeys()
const digest = clusterDigest(cluster.key.publicKey)
const [first, second, joinSecret] = [makeJoinSecret(), makeJoinSecret(), makeJoinSecret()]

function keyOf(secret: string, ...addresses: readonly Address[]): string {
  return formatJoinToken({ digest, secret, addresses }, 'SKEPKEY')
}

async function startNode(test: Test, role: CertificateRole = 'manager', keys = cluster) {
  const identity = keys.identity(1, { role })
  const active = new Set([first, second])
  const presented: string[] = []
  const refusalOf = (id: string) =>
    active.has(id) ? undefined : new CodedError('unauthenticated', 'the key is invalid')
  const peers = createPeers({
    identity: () => identity,
    trust: keys.trust,
    admitGuest: (secret) => {
      if (secret === joinSecret) return 'worker'
      throw new CodedError('invalid-argument', 'the token is invalid')
    },
    handlers: {
      messages: {},
      requests: {},
      streams: {},
      guests: { join: async () => 'joined' },
      keys: {
        admit: async (secret) => {
          presented.push(secret)
          const refusal = refusalOf(secret)
          if (refusal !== undefined) throw refusal
          return secret as CredentialId
        },
        refusalOf,
        serve: async (stream) => {
          const duplex = asDuplex(stream, new Uint8Array(0))
          duplex.pipe(duplex)
        },
      },
    },
    agentVersion: 'test',
    clock,
    log: () => undefined,
    onFault: (error) => test.error(error),
  })
  test.teardown(() => peers.close())
  const address = await peers.listen({ host: '127.0.0.1', port: 0 })
  const awaitConnections = (count: number) =>
    waitFor(
      { what: `${count} connections`, timeoutMs: 30_000 },
      async () => peers.counts()['connections'] === count,
    )
  return { peers, address, active, presented, awaitConnections }
}

async function echo(stream: Duplex): Promise<string> {
  stream.write('hello')
  return String((await once(stream, 'data'))[0])
}

t.test('the streams of a command share one connection, which closes with the last', async (t) => {
  const node = await startNode(t)
  const open = createKeyClient(keyOf(first, node.address))
  const streams = await Promise.all(Array.from({ length: 100 }, open))
  t.same(new Set(await Promise.all(streams.map(echo))), new Set(['hello']))
  t.same(node.presented, [first])
  for (const stream of streams) stream.destroy()
  await node.awaitConnections(0)
  t.equal(await echo(await open()), 'hello', 'a later stream connects again')
})

t.test('a stream carries more data than its window in both directions', async (t) => {
  const node = await startNode(t)
  const stream = await createKeyClient(keyOf(first, node.address))()
  const sent = Buffer.from(clock.randomBytes(32)).toString('hex').repeat(50_000)
  stream.end(sent)
  t.ok(Buffer.concat(await stream.toArray()).toString() === sent)
})

t.test('the secret goes only to a manager of the right cluster', async (t) => {
  const stopped = await startNode(t)
  const worker = await startNode(t, 'worker')
  const foreign = await startNode(t, 'manager', makeClusterKeys('other'))
  const manager = await startNode(t)
  await stopped.peers.close()
  const useless = [stopped.address, worker.address, foreign.address]
  const error = await createKeyClient(keyOf(first, ...useless))().catch((cause: Error) => cause)
  t.match(error, { message: /cannot connect to 127.0.0.1:\d+: connection refused/ })
  t.match(error, { message: /127.0.0.1:\d+: the node is a worker or a locked manager/ })
  t.match(error, { message: /127.0.0.1:\d+: the key belongs to another cluster/ })
  t.equal(await echo(await createKeyClient(keyOf(first, ...useless, manager.address))()), 'hello')
  t.same([...worker.presented, ...foreign.presented], [])
})

t.test('a key is not a join token, and a join token is not a key', async (t) => {
  const { peers, address } = await startNode(t)
  await t.rejects(createKeyClient(keyOf(joinSecret, address))(), /the key is invalid/)
  const token = { digest, secret: first, addresses: [] }
  const call = { addresses: [address], keys: makeExchangeKeys(), token, timeoutMs: 30_000 }
  await t.rejects(peers.call({ ...call, kind: 'join', body: {} }), /the token is invalid/)
  t.equal(peers.counts()['wrongTokens'], 2)
  t.throws(() => parseJoinToken(keyOf(first, address)), /invalid join token/)
})

t.test('the connection of a key closes when the key ends', async (t) => {
  const node = await startNode(t)
  const ended = await createKeyClient(keyOf(first, node.address))()
  const other = await createKeyClient(keyOf(second, node.address))()
  node.active.delete(first)
  await t.rejects(ended.toArray())
  await node.awaitConnections(1)
  t.equal(await echo(other), 'hello')
})

t.test(
  'a key that fills all 32 places locks out neither other keys nor joining nodes',
  async (t) => {
    const { peers, address, awaitConnections } = await startNode(t)
    const connect = (secret: string) => createKeyClient(keyOf(secret, address))()
    const oldest = await connect(first)
    for (let count = 1; count < 32; count++) await connect(first)
    await t.rejects(connect(first), /limit of 32 connections with access keys/)
    t.equal(await echo(await connect(second)), 'hello')
    await awaitConnections(32)
    t.equal(await echo(oldest), 'hello')
    const token = { digest, secret: joinSecret, addresses: [] }
    const call = { addresses: [address], keys: makeExchangeKeys(), token, timeoutMs: 30_000 }
    t.equal((await peers.call({ ...call, kind: 'join', body: {} })).value, 'joined')
  },
)

t.test('a malformed key is refused without being printed', async (t) => {
  const key = keyOf(first, { host: '127.0.0.1', port: 2377 })
  const texts = [
    keyOf(first),
    `${key}:99999`,
    key.slice(1),
    key.replace('SKEPKEY', 'SWMTKN'),
    `"${key}"`,
  ]
  for (const text of texts) {
    t.throws(() => createKeyClient(text), {
      message: /^AGENT_KEY is not an access key: (?!.*[0-9a-z]{25})/,
    })
  }
  t.throws(() => chooseHost(key, {}), {
    message: /^an access key is not a host: put it in AGENT_KEY$/,
  })
})

t.test('--host takes precedence over AGENT_KEY, and AGENT_KEY over AGENT_HOST', async (t) => {
  const env = { AGENT_KEY: 'key', AGENT_HOST: 'unix:///variable' }
  t.equal(chooseHost('unix:///flag', env)[0], 'unix:///flag')
  t.equal(chooseHost(undefined, env)[0], keyHost)
  t.equal(chooseHost(undefined, { ...env, AGENT_KEY: '' })[0], 'unix:///variable')
  t.equal(chooseHost(undefined, {})[0], hostDefault)
})
