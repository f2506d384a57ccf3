// Tests the connections between agents over real TCP on loopback: dialing, joining, rejections,
// simultaneous dials, restarts, and floods of idle unauthenticated connections.

import { once } from 'node:events'
import { type AddressInfo, connect, createServer, Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { createNodeStreams } from '../../../agent/peers/node-streams.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { PeerHandlers, StreamHandler } from '../../../net/cluster/connection.ts'
import { createPeers, type Peers, type PeersOptions } from '../../../net/cluster/peers.ts'
import type { Address } from '../../../net/cluster/tcp.ts'
import { fastLibc } from '../../../net/native/ffi.ts'
import { type Certificate, signSuccession } from '../../../net/secure/certificate.ts'
import { isEqual, makeExchangeKeys } from '../../../net/secure/crypto.ts'
import type { Identity, PeerRole } from '../../../net/secure/handshake.ts'
import { clusterDigest, isSameSecret, type JoinToken } from '../../../net/secure/join-token.ts'
import { type ClusterKeys, makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'

const secret = 'a'.repeat(25)
const timeoutMs = 20_000

interface TestNode {
  readonly peers: Peers
  readonly id: NodeId
  readonly address: Address
  readonly messages: string[]
  readonly ups: string[]
  readonly downs: string[]
  readonly logged: string[]
}

const anyMember = ['manager', 'worker', 'newcomer'] as const

function handlersOf(node: { readonly messages: string[] }): PeerHandlers {
  return {
    messages: {
      note: {
        from: anyMember,
        handle: (peer, body) => node.messages.push(`${Number(peer.nodeId)}:${String(body)}`),
      },
    },
    requests: {
      echo: { from: anyMember, handle: async (_peer, body) => body },
      'for-managers': { from: ['manager'], handle: async () => 'done' },
      fail: {
        from: anyMember,
        handle: async () => {
          throw new CodedError('not-found', 'service web not found', { detail: { name: 'web' } })
        },
      },
      never: {
        from: anyMember,
        handle: (_peer, _body, { signal }) =>
          new Promise((resolve) => signal.addEventListener('abort', () => resolve(0))),
      },
    },
    streams: {
      count: {
        from: anyMember,
        handle: async (_peer, stream) => {
          let bytes = 0
          for await (const chunk of stream) bytes += chunk.length
          await stream.write(new TextEncoder().encode(`${stream.kind} ${bytes}`))
          stream.end()
        },
      },
    },
    guests: {
      join: async (guest, body) => ({ role: guest.role, body }),
      never: (_guest, _body, { signal }) =>
        new Promise((resolve) => signal.addEventListener('abort', () => resolve(0))),
    },
  }
}

async function startNode(
  t: Test,
  cluster: ClusterKeys,
  options: { readonly number: number; readonly isDeaf?: boolean } & Partial<PeersOptions>,
): Promise<TestNode> {
  const { number, isDeaf, ...more } = options
  const identity = cluster.identity(number)
  const kept = {
    messages: [] as string[],
    ups: [] as string[],
    downs: [] as string[],
    logged: [] as string[],
  }
  const peers = createPeers({
    identity: () => identity,
    trust: cluster.trust,
    admitGuest: (given) => {
      if (isSameSecret(given, secret)) return 'worker'
      const text = 'A valid join token is necessary to join this cluster'
      throw new CodedError('invalid-argument', text)
    },
    handlers: handlersOf(kept),
    agentVersion: 'test',
    clock: systemClock,
    log: (level, event, fields) => kept.logged.push(`${level} ${event} ${JSON.stringify(fields)}`),
    onPeerUp: (peer) => kept.ups.push(peer.incarnation),
    onPeerDown: (nodeId) => kept.downs.push(String(Number(nodeId))),
    onFault: (error) => t.fail('a bug in a handler', { error }),
    ...more,
  })
  t.teardown(() => peers.close())
  const nowhere = { host: '127.0.0.1', port: 0 }
  const address = isDeaf === true ? nowhere : await peers.listen(nowhere)
  return { peers, id: more.identity?.().nodeId ?? identity.nodeId, address, ...kept }
}

t.test('two nodes exchange requests, responses, messages and streams', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2, isDeaf: true }),
  ]
  two.peers.setAddresses(one.id, [one.address])
  t.same(await two.peers.request(one.id, 'echo', { a: [1, 'b'] }, { timeoutMs }), { a: [1, 'b'] })
  // The listening node sends its request over the connection that the other node dialed.
  t.equal(await one.peers.request(two.id, 'echo', 'back', { timeoutMs }), 'back')
  two.peers.send(one.id, 'note', 'hello')
  await waitFor({ what: 'note', timeoutMs }, () => one.messages.length > 0)
  t.same(one.messages, ['2:hello'])
  const stream = await two.peers.openStream(one.id, 'count', {})
  const chunk = new Uint8Array(100_000)
  for (let count = 0; count < 50; count++) await stream.write(chunk)
  stream.end()
  t.equal(new TextDecoder().decode(await stream.read()), 'count 5000000')
  t.equal(await stream.read(), undefined)
  t.equal(one.peers.counts()['connections'], 2)
  await t.rejects(two.peers.request(one.id, 'fail', 0, { timeoutMs }), {
    code: 'not-found',
    message: 'service web not found',
    detail: { name: 'web' },
  })
  await t.rejects(two.peers.request(one.id, 'nonsense', 0, { timeoutMs }), {
    code: 'unimplemented',
  })
  await t.rejects(two.peers.request(one.id, 'never', 0, { timeoutMs: 50 }), { code: 'timeout' })
  await two.peers.close()
  await waitFor({ what: 'good-bye', timeoutMs }, () => one.downs.length > 0)
  t.same([one.ups, one.downs], [['2.1'], ['2']])
})

t.test('a node that is asked to dial back is reached even if its hello is delayed', async (t) => {
  const cluster = makeClusterKeys()
  const start = async (number: number) => {
    const handlers = handlersOf({ messages: [] })
    const node = await startNode(t, cluster, { number, handlers, isDeaf: number === 2 })
    const own = { ownId: node.id, peers: node.peers, clock: systemClock }
    const streams = createNodeStreams(
      { ...own, managers: () => [], isManager: () => number === 1 },
      new Map(),
    )
    Object.assign(handlers.requests, streams.nodeHandlers.requests)
    Object.assign(handlers.streams, streams.managerHandlers.streams)
    return { ...node, streams }
  }
  const [manager, worker] = [await start(1), await start(2)]
  // Delays the second connection after its handshake, so that data on the first connection
  // overtakes it.
  let connections = 0
  const relay = createServer((near) => {
    const far = connect(manager.address).on('error', () => near.destroy())
    const isLate = ++connections === 2
    let chunks = 0
    near.on('error', () => far.destroy()).on('close', () => far.destroy())
    near.on('data', (bytes) => {
      if (isLate && ++chunks > 2) setTimeout(() => far.write(bytes), 100)
      else far.write(bytes)
    })
    far.pipe(near)
  }).listen(0, '127.0.0.1')
  t.teardown(() => void relay.close())
  await once(relay, 'listening')
  const { port } = relay.address() as AddressInfo
  worker.peers.setAddresses(manager.id, [{ host: '127.0.0.1', port }])
  await worker.peers.request(manager.id, 'echo', 0, { timeoutMs })
  const signal = AbortSignal.timeout(timeoutMs)
  const stream = await manager.streams.open(worker.id, { kind: 'count', header: {}, signal })
  stream.end()
  t.equal(new TextDecoder().decode(await stream.read()), 'count 0')
})

/** Returns a join token for the cluster with the given secret. */
function tokenOf(cluster: ClusterKeys, text: string): JoinToken {
  return { digest: clusterDigest(cluster.key.publicKey), secret: text, addresses: [] }
}

/** Returns the address of a closed port. */
async function closedPort(): Promise<Address> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  server.close()
  await once(server, 'close')
  return { host: '127.0.0.1', port }
}

t.test('a new node joins with its token through whichever address responds', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const newcomer = await startNode(t, makeClusterKeys('none'), { number: 5, isDeaf: true })
  const keys = makeExchangeKeys()
  const call = { keys, kind: 'join', body: { hostname: 'five' }, timeoutMs }
  const nobody = await closedPort()
  const token = tokenOf(cluster, secret)
  const reply = await newcomer.peers.call({ ...call, token, addresses: [nobody, host.address] })
  t.same(reply.value, { role: 'worker', body: { hostname: 'five' } })
  t.equal(reply.certificate.nodeId, host.id)
  t.same(reply.clusterKey, cluster.key.publicKey)
  t.equal(reply.localHost, '127.0.0.1')

  const wrong = tokenOf(cluster, 'b'.repeat(25))
  await t.rejects(newcomer.peers.call({ ...call, token: wrong, addresses: [host.address] }), {
    code: 'invalid-argument',
    message: 'A valid join token is necessary to join this cluster',
  })
  t.equal(host.peers.counts()['wrongTokens'], 1)
  t.match(host.logged.join(), /warn join.refused/)
  const foreign = tokenOf(makeClusterKeys('other'), secret)
  await t.rejects(
    newcomer.peers.call({ ...call, token: foreign, addresses: [nobody, host.address] }),
    {
      code: 'bad-request',
      message: /^remote CA does not match fingerprint. Expected: [0-9a-f]{64}$/,
    },
  )
  await t.rejects(newcomer.peers.call({ ...call, token, addresses: [nobody] }), {
    code: 'unavailable',
    message: `cannot connect to 127.0.0.1:${nobody.port}: connection refused`,
  })
  // A joining node may send only the requests that are meant for joining nodes.
  await t.rejects(
    newcomer.peers.call({ ...call, kind: 'echo', token, addresses: [host.address] }),
    { code: 'unimplemented' },
  )
})

t.test('a join request takes four writes on each side', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const newcomer = await startNode(t, makeClusterKeys('none'), { number: 5, isDeaf: true })
  const { prototype } = Socket
  const writes = [
    t.capture(prototype, '_write', prototype._write),
    t.capture(prototype, '_writev', prototype._writev),
    // Small records are written directly to the descriptor and bypass the stream.
    t.capture(fastLibc(), 'write', fastLibc().write),
  ]
  await newcomer.peers.call({
    keys: makeExchangeKeys(),
    kind: 'join',
    body: new Uint8Array(12_000),
    timeoutMs,
    token: tokenOf(cluster, secret),
    addresses: [host.address],
  })
  await waitFor({ what: 'good-bye', timeoutMs }, () => host.peers.counts()['guests'] === 0)
  // The caller writes two handshake messages, the hello with the request, and the goodbye. The
  // listener writes one handshake message, the verdict with the hello, the response, and the
  // goodbye.
  const calls = writes.flatMap((callsOf) => callsOf())
  t.equal(calls.filter(({ args: [data] }) => typeof data !== 'string').length, 8)
})

t.test('a joining node learns that its request was sent when the response is lost', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const newcomer = await startNode(t, makeClusterKeys('none'), { number: 5, isDeaf: true })
  const asked = newcomer.peers.call({
    keys: makeExchangeKeys(),
    kind: 'never',
    body: {},
    timeoutMs,
    token: tokenOf(cluster, secret),
    addresses: [host.address],
  })
  asked.catch(() => undefined)
  await waitFor({ what: 'guest', timeoutMs }, () => host.peers.counts()['guests'] === 1)
  await host.peers.close()
  const error = await asked.catch((each: unknown) => each)
  t.match(error, { name: 'CodedError', detail: { isLost: true } })
})

t.test('a probe reports whether an address accepts connections', async (t) => {
  const host = await startNode(t, makeClusterKeys(), { number: 1 })
  await host.peers.probe(host.address, timeoutMs)
  const nobody = await closedPort()
  await t.rejects(host.peers.probe(nobody, timeoutMs), {
    code: 'unavailable',
    message: `cannot connect to 127.0.0.1:${nobody.port}: connection refused`,
  })
})

t.test('a call to an unresponsive address times out', async (t) => {
  const cluster = makeClusterKeys()
  const silent = createServer(() => {}).listen(0, '127.0.0.1')
  await once(silent, 'listening')
  t.teardown(() => silent.close())
  const { port } = silent.address() as AddressInfo
  const sockets: Socket[] = []
  silent.on('connection', (socket) => sockets.push(socket))
  t.teardown(() => sockets.map((socket) => socket.destroy()))
  const newcomer = await startNode(t, makeClusterKeys('none'), { number: 5, isDeaf: true })
  const addresses = [{ host: '127.0.0.1', port }]
  const call = { keys: makeExchangeKeys(), kind: 'join', body: 0, token: tokenOf(cluster, secret) }
  await t.rejects(newcomer.peers.call({ ...call, addresses, timeoutMs: 300 }), {
    code: 'timeout',
    message: `no response from 127.0.0.1:${port} within 0.3 s`,
  })
})

t.test('a node that dialed us is asked to dial again instead of being dialed', async (t) => {
  const cluster = makeClusterKeys()
  const manager = await startNode(t, cluster, { number: 1 })
  const hidden = await startNode(t, cluster, { number: 2 })
  manager.peers.setAddresses(hidden.id, [await closedPort()])
  t.ok(manager.peers.isStreamable(hidden.id), 'the known address is assumed to work')
  hidden.peers.setAddresses(manager.id, [manager.address])
  await hidden.peers.request(manager.id, 'echo', 1, { timeoutMs })
  t.notOk(manager.peers.isStreamable(hidden.id), 'a node that dials us may not accept connections')
  const stream = await hidden.peers.openStream(manager.id, 'count', {})
  stream.end()
  await waitFor({ what: 'a connection for streams', timeoutMs }, () =>
    manager.peers.isStreamable(hidden.id),
  )
})

t.test('a worker may not send requests that are reserved for managers', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const worker = cluster.identity(2, { role: 'worker' })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true, identity: () => worker })
  other.peers.setAddresses(host.id, [host.address])
  t.equal(await other.peers.request(host.id, 'echo', 1, { timeoutMs }), 1)
  await t.rejects(other.peers.request(host.id, 'for-managers', 1, { timeoutMs }), {
    code: 'permission-denied',
    message: `for-managers is for manager; node ${worker.nodeId} is a worker`,
  })
})

t.test('a removed node loses its connections and cannot reconnect', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true })
  other.peers.setAddresses(host.id, [host.address])
  t.equal(await other.peers.request(host.id, 'echo', 1, { timeoutMs }), 1)
  cluster.removed.add(other.id)
  host.peers.recheck()
  await waitFor({ what: 'end of the connection', timeoutMs }, () => other.downs.length > 0)
  await t.rejects(other.peers.request(host.id, 'echo', 1, { timeoutMs }), {
    code: 'unavailable',
    message: /no longer a member|is not a member of this cluster/,
  })
  t.same(host.peers.list(), [])
})

t.test("a newcomer's key is offered again after a change of the member table", async (t) => {
  const cluster = makeClusterKeys()
  const offered: NodeId[] = []
  const history = {
    isOwnKey: () => true,
    shortcutFrom: () => undefined,
    accepted: ({ nodeId }: Certificate) => offered.push(nodeId),
  }
  const trust = { ...cluster.trust, roleOf: () => 'newcomer', history }
  const host = await startNode(t, cluster, { number: 1, trust })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true })
  other.peers.setAddresses(host.id, [host.address])
  await other.peers.request(host.id, 'echo', 1, { timeoutMs })
  offered.length = 0
  host.peers.recheck()
  t.same(offered, [other.id])
})

/**
 * Starts a node whose member table returns the role `before` during a handshake, and changes to
 * `after` immediately afterwards.
 */
async function startOvertaken(
  t: Test,
  cluster: ClusterKeys,
  roles: { readonly before: PeerRole; readonly after: PeerRole | undefined },
): Promise<TestNode> {
  let role: PeerRole | undefined = roles.before
  const roleOf = (): PeerRole | undefined => {
    if (role === roles.after) return role
    role = roles.after
    node.peers.recheck()
    return roles.before
  }
  const node = await startNode(t, cluster, { number: 1, trust: { ...cluster.trust, roleOf } })
  return node
}

for (const side of ['dials', 'is dialed'] as const) {
  const meet = async (t: Test, roles: Parameters<typeof startOvertaken>[2]) => {
    const cluster = makeClusterKeys()
    const behind = await startOvertaken(t, cluster, roles)
    const other = await startNode(t, cluster, { number: 2 })
    const [from, to] = side === 'dials' ? [behind, other] : [other, behind]
    from.peers.setAddresses(to.id, [to.address])
    return { behind, other, echo: from.peers.request(to.id, 'echo', 1, { timeoutMs }) }
  }

  t.test(
    `a member table that arrives while a node ${side} turns a newcomer into a manager`,
    async (t) => {
      const { behind, other, echo } = await meet(t, { before: 'newcomer', after: 'manager' })
      await echo
      t.equal(await other.peers.request(behind.id, 'for-managers', 1, { timeoutMs }), 'done')
    },
  )

  t.test(`a member table that arrives while a node ${side} keeps a removed node out`, async (t) => {
    const { behind, echo } = await meet(t, { before: 'manager', after: undefined })
    await t.rejects(echo, { message: /no longer a member/ })
    t.same(behind.ups, [])
  })
}

t.test('the connections of a demoted manager keep only their lasting streams', async (t) => {
  const cluster = makeClusterKeys()
  let state: 'manager' | 'demoted' | 'removed' = 'manager'
  const trust = {
    ...cluster.trust,
    roleOf: () => (state === 'manager' ? state : undefined),
    isDemoted: () => state === 'demoted',
  }
  const echo: StreamHandler['handle'] = async (_peer, stream) => {
    stream.isLasting = stream.header === true
    for await (const chunk of stream) await stream.write(chunk)
  }
  const streams = { echo: { from: anyMember, handle: echo } }
  const handlers = { ...handlersOf({ messages: [] }), streams }
  const host = await startNode(t, cluster, { number: 1, trust, handlers })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true })
  other.peers.setAddresses(host.id, [host.address])
  const transient = await other.peers.openStream(host.id, 'echo', false)
  const lasting = await other.peers.openStream(host.id, 'echo', true)
  lasting.isLasting = true
  const exchange = (): Promise<unknown> =>
    lasting.write(Uint8Array.of(1)).then(() => lasting.read())
  await exchange()
  state = 'demoted'
  host.peers.recheck()
  await t.rejects(other.peers.request(host.id, 'for-managers', 0, { timeoutMs, lane: 'bulk' }))
  await t.rejects(transient.read())
  other.peers.disconnect(host.id)
  t.ok(await exchange())
  state = 'removed'
  host.peers.recheck()
  await t.rejects(exchange())
})

for (const isRedialed of [true, false]) {
  const how = isRedialed
    ? 'and redials without either node going down'
    : 'and its old connection closes automatically'
  t.test(`a node changes its key while it is connected, ${how}`, async (t) => {
    const cluster = makeClusterKeys()
    const [before, after] = [cluster.identity(2), cluster.identity(2)]
    let present = before
    let isChanged = false
    const isOld = ({ key }: Certificate): boolean =>
      isChanged && isEqual(key, before.keys.publicKey)
    const trust = {
      ...cluster.trust,
      roleOf: (certificate: Certificate) =>
        isOld(certificate) ? undefined : cluster.trust.roleOf(certificate),
      isSuperseded: isOld,
    }
    const host = await startNode(t, cluster, { number: 1, trust })
    const other = await startNode(t, cluster, {
      number: 2,
      isDeaf: true,
      identity: () => present,
    })
    other.peers.setAddresses(host.id, [host.address])
    await other.peers.request(host.id, 'echo', 0, { timeoutMs })
    const keyThere = (): Uint8Array | undefined => host.peers.peer(other.id)?.certificate.key
    const keeps = other.peers.request(host.id, 'never', 0, { timeoutMs })
    keeps.catch(() => undefined)
    isChanged = true
    host.peers.recheck()
    t.equal(
      await other.peers.request(host.id, 'echo', 1, { timeoutMs }),
      1,
      'the old connection keeps working',
    )
    present = after
    if (isRedialed) other.peers.redial()
    await waitFor({ what: 'a connection with the new key', timeoutMs }, async () => {
      await other.peers.request(host.id, 'echo', 2, { timeoutMs })
      return isEqual(keyThere() ?? before.keys.publicKey, after.keys.publicKey)
    })
    await waitFor({ what: 'end of the old connection', timeoutMs }, () =>
      [host, other].every(({ peers }) => peers.counts()['connections'] === 1),
    )
    if (isRedialed) t.same([host.downs, other.downs], [[], []])
    t.equal(await other.peers.request(host.id, 'echo', 3, { timeoutMs }), 3)
  })
}

t.test('two nodes that dial each other simultaneously end up with one connection', async (t) => {
  for (let round = 0; round < 5; round++) {
    const cluster = makeClusterKeys()
    const one = await startNode(t, cluster, { number: 1 })
    const two = await startNode(t, cluster, { number: 2 })
    one.peers.setAddresses(two.id, [two.address])
    two.peers.setAddresses(one.id, [one.address])
    const asked = Array.from({ length: 20 }, (_, at) => [
      one.peers.request(two.id, 'echo', at, { timeoutMs }),
      two.peers.request(one.id, 'echo', at, { timeoutMs }),
    ])
    await Promise.all(asked.flat())
    await waitFor({ what: 'one connection', timeoutMs }, () =>
      [one, two].every(({ peers }) => peers.counts()['connections'] === 1),
    )
    t.equal(await one.peers.request(two.id, 'echo', 'x', { timeoutMs }), 'x')
    t.equal(await two.peers.request(one.id, 'echo', 'y', { timeoutMs }), 'y')
    t.same([one.downs, two.downs], [[], []])
    // One-way messages must also arrive in both directions, without a request to trigger them.
    one.peers.send(two.id, 'note', round)
    two.peers.send(one.id, 'note', round)
    await waitFor({ what: 'notes', timeoutMs }, () =>
      [one, two].every(({ messages }) => messages.length === 1),
    )
  }
})

t.test('a limited number of one-way messages is queued for an unreachable peer', async (t) => {
  const cluster = makeClusterKeys()
  const address = await closedPort()
  const one = await startNode(t, cluster, { number: 1, isDeaf: true })
  one.peers.setAddresses(nodeIdOf(2), [address])
  for (let count = 0; count < 2_000; count++) one.peers.send(nodeIdOf(2), 'note', count)
  await t.rejects(one.peers.request(nodeIdOf(2), 'echo', 1, { timeoutMs }), {
    code: 'unavailable',
    message: /node 0+2: cannot connect to 127.0.0.1:\d+: connection refused/,
  })
  const two = await startNode(t, cluster, { number: 2, isDeaf: true })
  await two.peers.listen(address)
  await waitFor({ what: 'messages', timeoutMs }, () => two.messages.length === 1_024)
  t.equal(two.messages[0], '1:976')
  t.equal(one.peers.counts()['messagesDropped'], 976)
})

t.test('a new incarnation is accepted only after the earlier one has gone', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const keys = makeExchangeKeys()
  const start = async (number: number): Promise<TestNode> => {
    const identity = cluster.identity(2, { keys, start: number })
    const node = await startNode(t, cluster, { number: 2, isDeaf: true, identity: () => identity })
    node.peers.setAddresses(host.id, [host.address])
    return node
  }
  const first = await start(1)
  await first.peers.request(host.id, 'echo', 1, { timeoutMs })
  const second = await start(2)
  await t.rejects(second.peers.request(host.id, 'echo', 2, { timeoutMs }), /runs twice/)
  t.match(host.logged.join(), /warn peer.copy-refused/)
  t.equal(await first.peers.request(host.id, 'echo', 3, { timeoutMs }), 3)
  t.same([host.ups, first.downs], [['2.1'], []])
  await first.peers.close()
  await waitFor(
    { what: 'connection of the second incarnation', timeoutMs },
    async () => (await second.peers.request(host.id, 'echo', 'up', { timeoutMs })) === 'up',
  )
  t.same(host.ups, ['2.1', '2.2'])
  t.equal(host.peers.peer(second.id)?.incarnation, '2.2')
})

t.test(
  'a node follows a change of the cluster key that happened while it was offline',
  async (t) => {
    const cluster = makeClusterKeys()
    const next = makeClusterKeys()
    const renewed: Identity = {
      ...next.identity(1),
      successions: [signSuccession(cluster.key.privateKey, next.key.publicKey)],
    }
    const trust = { ...next.trust, clusterKeys: () => [next.key.publicKey, cluster.key.publicKey] }
    const host = await startNode(t, cluster, { number: 1, identity: () => renewed, trust })
    const other = await startNode(t, cluster, { number: 2, isDeaf: true })
    other.peers.setAddresses(host.id, [host.address])
    t.equal(await other.peers.request(host.id, 'echo', 1, { timeoutMs }), 1)
  },
)

t.test('1,000 idle connections do not prevent a member from connecting', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const strangers: Socket[] = []
  t.teardown(() => strangers.map((socket) => socket.destroy()))
  let connected = 0
  for (let count = 0; count < 1_000; count++) {
    const socket = connect(host.address)
    socket.on('error', () => {})
    socket.once('connect', () => connected++)
    strangers.push(socket)
  }
  await waitFor({ what: '1,000 connections', timeoutMs: 20_000 }, () => connected === 1_000)
  await waitFor(
    { what: 'the maximum number of pending handshakes', timeoutMs },
    () => host.peers.counts()['halfOpen'] === 512,
  )
  const other = await startNode(t, cluster, { number: 2, isDeaf: true })
  other.peers.setAddresses(host.id, [host.address])
  t.equal(await other.peers.request(host.id, 'echo', 1, { timeoutMs }), 1)
  t.ok((host.peers.counts()['evicted'] ?? 0) >= 488)
  await waitFor(
    { what: 'expiry of the pending handshakes', timeoutMs: 10_000 },
    () => host.peers.counts()['halfOpen'] === 0,
  )
})

/** A clock that runs 20 times as fast. */
const hasty = {
  ...systemClock,
  steadyMs: () => systemClock.steadyMs() * 20,
  after: (ms: number, callback: () => void) => systemClock.after(ms / 20, callback),
}

t.test('an unresponsive peer is marked as down after 12 s, and reconnects later', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1, clock: hasty })
  const cable = createServer((near) => {
    const far = connect(host.address)
    for (const [from, to] of [
      [near, far],
      [far, near],
    ] as const) {
      from.on('data', (bytes) => isCut || to.write(bytes))
      from.on('error', () => {})
      from.on('close', () => isCut || to.destroy())
      plugs.push(from)
    }
  }).listen(0, '127.0.0.1')
  const plugs: Socket[] = []
  let isCut = false
  await once(cable, 'listening')
  t.teardown(() => {
    cable.close()
    for (const socket of plugs) socket.destroy()
  })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true, clock: hasty })
  const { port } = cable.address() as AddressInfo
  other.peers.setAddresses(host.id, [{ host: '127.0.0.1', port }])
  t.equal(await other.peers.request(host.id, 'echo', 1, { timeoutMs: 20_000 }), 1)
  // An idle connection stays up for 30 s of the fast clock, because the peer responds to pings.
  await new Promise<void>((resolve) => hasty.after(30_000, resolve))
  t.same([host.downs, other.downs], [[], []])
  isCut = true
  await waitFor(
    { what: 'both nodes to notice the loss', timeoutMs },
    () => host.downs.length + other.downs.length === 2,
  )
  t.match(other.logged.join(), /peer.down.*nothing received for 12 s/)
  isCut = false
  await waitFor(
    { what: 'reconnection', timeoutMs },
    async () => (await other.peers.request(host.id, 'echo', 2, { timeoutMs: 20_000 })) === 2,
  )
})

t.test('closing an idle bulk connection does not delay messages', async (t) => {
  const cluster = makeClusterKeys()
  let areTimersStopped = false
  const clock = {
    ...hasty,
    after: (ms: number, callback: () => void) =>
      hasty.after(ms, () => {
        if (!areTimersStopped || ms < 1_000) callback()
      }),
  }
  const host = await startNode(t, cluster, { number: 1, clock })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true, clock })
  other.peers.setAddresses(host.id, [host.address])
  other.peers.send(host.id, 'note', 'before')
  await other.peers.request(host.id, 'echo', 1, { timeoutMs: 20_000, lane: 'bulk' })
  await waitFor(
    { what: 'both connections', timeoutMs },
    () => host.peers.counts()['connections'] === 2,
  )
  await waitFor(
    { what: 'closing of the idle connection', timeoutMs },
    () => host.peers.counts()['connections'] === 1,
  )
  // A stuck message would be sent only with the next ping, so no more pings are sent.
  areTimersStopped = true
  for (let count = 0; count < 20; count++) {
    host.peers.send(other.id, 'note', count)
    const what = { what: 'note', timeoutMs, everyMs: 5 }
    await waitFor(what, () => other.messages.length > count)
  }
  areTimersStopped = false
  t.equal(other.messages.length, 20)
})

t.test('large and small messages use different connections but stay in order', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1, bulkRoundTripMs: 0 })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true, bulkRoundTripMs: 0 })
  other.peers.setAddresses(host.id, [host.address])
  await other.peers.request(host.id, 'echo', 1, { timeoutMs })
  // The listening node does not know the other node's address, so its messages all use one
  // connection.
  const sizes = [10, 100_000, 20, 30, 300_000, 40, 1_000_000, 50, 60, 20_000]
  const texts = sizes.map((size, at) => String(at).padEnd(size, '.'))
  const numbers = (node: TestNode): readonly string[] =>
    node.messages.map((text) => text.replaceAll('.', '').slice(2))
  const want: string[] = []
  for (let round = 0; round < 20; round++) {
    for (const [at, text] of texts.entries()) {
      for (const [from, to] of [
        [host, other],
        [other, host],
      ] as const) {
        from.peers.send(to.id, 'note', text)
      }
      want.push(String(at))
    }
    // Some rounds are sent back to back, and others wait until all messages have arrived.
    const isPause = round % 4 === 0
    if (isPause) await waitFor({ what: 'all', timeoutMs }, () => hasAll(want.length))
  }
  function hasAll(count: number): boolean {
    return [host, other].every(({ messages }) => messages.length === count)
  }
  await waitFor({ what: 'all', timeoutMs }, () => hasAll(want.length))
  t.same(numbers(host), want)
  t.same(numbers(other), want)
  t.equal(host.peers.counts()['connections'], 2)
})

t.test('the error for an address in use names the address and the process', async (t) => {
  const cluster = makeClusterKeys()
  const host = await startNode(t, cluster, { number: 1 })
  const other = await startNode(t, cluster, { number: 2, isDeaf: true })
  await t.rejects(other.peers.listen(host.address), {
    code: 'unavailable',
    message: new RegExp(
      `^cannot listen on 127.0.0.1:${host.address.port}: the address is in use by \\S+ \\(process ${process.pid}\\): choose another port with --listen-addr 127.0.0.1:\\d+$`,
    ),
  })
})
