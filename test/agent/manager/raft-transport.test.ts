// Tests the Raft transport without a network: which messages are batched, delayed or dropped.

import t from 'tap'
import { RaftTransport } from '../../../agent/manager/raft-transport.ts'
import { nodeOfMember } from '../../../core/object/node.ts'
import type { Entry, MemberId, Membership, Message } from '../../../core/raft/types.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import type { Peers } from '../../../net/cluster/peers.ts'
import { entryBytesFeature } from '../../../net/wire/entry-bytes.ts'
import { readRaftMessage } from '../../../net/wire/raft-messages.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 10_000

interface Received {
  readonly from: MemberId
  readonly message: Message
}

interface Setting {
  readonly level?: number
  readonly peer?: MemberPeer
  readonly membership?: Membership
  readonly isMetered?: boolean
}

/** Creates a transport whose peers only record the messages that they are given. */
function openAlone(cluster: Setting = {}): {
  dialed: number[]
  transport: RaftTransport
  received: Received[]
  sent: string[]
  messages: Message[]
  pieces: { to: string; offset: number; resolve: () => void }[]
  timers: Set<() => void>
} {
  const received: Received[] = []
  const dialed: number[] = []
  const sent: string[] = []
  const messages: Message[] = []
  const pieces: { to: string; offset: number; resolve: () => void }[] = []
  const timers = new Set<() => void>()
  const transport = new RaftTransport({
    memberId: () => nodeIdOf(1),
    membership: () => cluster.membership,
    isMetered: () => cluster.isMetered ?? false,
    peers: () =>
      ({
        send: (nodeId, _kind, body) => {
          const [, , message] = body as [string, string, Message]
          messages.push(message)
          sent.push(`${Number(nodeId)} ${message.type}`)
        },
        request: (nodeId, _kind, body) =>
          new Promise((resolve) => {
            const { offset } = (body as [string, string, { offset: number }])[2]
            pieces.push({ to: nodeId, offset, resolve: () => resolve(undefined) })
          }),
        setAddresses: () => {},
        peer: () => cluster.peer,
        reach: async (nodeId) => {
          dialed.push(Number(nodeId))
          throw new Error('unreachable')
        },
      }) satisfies Pick<Peers, 'send' | 'request' | 'setAddresses' | 'peer' | 'reach'>,
    level: () => cluster.level ?? 1,
    readPiece: async (_id, { count }) => new Uint8Array(count),
    receive: (from, message) => received.push({ from, message }),
    clock: {
      soon: queueMicrotask,
      after: (_ms, callback) => {
        timers.add(callback)
        return () => timers.delete(callback)
      },
    },
    log: () => {},
  })
  return { transport, dialed, received, sent, messages, pieces, timers }
}

const header = {
  term: 1,
  epoch: 'e',
  incarnation: { counter: 1, nonce: 1, foundTerm: 0, foundIndex: 0 },
}
const notice = { type: 'termNotice', ...header } as const

t.test('malformed and misdirected Raft messages are counted and dropped', async (t) => {
  const { transport, received } = openAlone()
  const peer = { nodeId: nodeIdOf(2) } as MemberPeer
  const handle = (from: MemberPeer, body: unknown): void =>
    transport.handlers.messages['raft']?.handle(from, body)
  const [two, one] = [nodeIdOf(2), nodeIdOf(1)]
  const garbage: readonly unknown[] = [
    undefined,
    'x',
    [two, one],
    [two, 7, notice],
    [two, one, { ...notice, term: -1 }],
    [two, one, { ...notice, type: 'toString' }],
    [nodeIdOf(3), one, notice],
    [
      two,
      one,
      {
        ...header,
        type: 'snapshotChunk',
        snapshotId: 's',
        offset: 0,
        sizeBytes: 5,
        data: new Uint8Array(4),
      },
    ],
  ]
  for (const body of garbage) t.throws(() => handle(peer, body), { code: 'bad-request' })
  t.throws(() => handle(peer, [two, `${one}.2`, notice]), { code: 'not-found' })
  t.same(received, [])
  t.match(transport.counts(), { garbage: garbage.length, misdirected: 1 })
  handle(peer, [`${two}.3`, one, notice])
  t.same(received, [{ from: `${two}.3`, message: notice }])
  t.equal(nodeOfMember(`${two}.3`), two)
  t.same(
    [transport.handlers.messages, transport.handlers.requests].map((rows) =>
      Object.values(rows).map((row) => row.from),
    ),
    [[['manager']], [['manager']]],
  )
})

t.test(
  'snapshot chunks are sent one at a time, keep only the newest queued, and delay no messages',
  async (t) => {
    const { transport, sent, pieces } = openAlone()
    const piece = (offset: number): Message => ({
      ...header,
      type: 'snapshotChunk',
      snapshotId: 's',
      snapshot: undefined,
      offset,
      sizeBytes: 10,
      data: undefined,
    })
    const to = nodeIdOf(2)
    for (const offset of [0, 0, 10, 20, 30, 30]) transport.send({ to, message: piece(offset) })
    transport.send({ to: nodeIdOf(3), message: piece(70) })
    for (let at = 0; at < 5; at++) transport.send({ to, message: notice })
    const underWay = (): Promise<unknown> =>
      waitFor({ what: 'piece', timeoutMs, everyMs: 1 }, () => pieces.length >= 2)
    await underWay()
    t.same(
      pieces.map(({ to, offset }) => `${Number(to)}@${offset}`),
      ['2@0', '3@70'],
    )
    t.equal(sent.length, 5)
    for (const { resolve } of pieces.splice(0)) resolve()
    await waitFor({ what: 'next piece', timeoutMs, everyMs: 1 }, () => pieces.length >= 1)
    t.same(
      pieces.map(({ offset }) => offset),
      [30],
    )
    for (const { resolve } of pieces.splice(0)) resolve()
    await waitFor({ what: 'rest', timeoutMs, everyMs: 1 }, () => {
      return transport.counts()['piecesUnderWay'] === 0
    })
    t.match(transport.counts(), { piecesSent: 3, piecesLost: 0 })
    transport.close()
    transport.send({ to, message: notice })
    t.equal(sent.length, 5)
  },
)

function append(prevIndex: number, prevTerm: number, count: number): Message {
  const entry = (index: number, term: number): Entry => ({
    type: 'normal',
    index,
    term,
    sizeBytes: 100,
    data: index,
  })
  return {
    ...header,
    term: 3,
    type: 'append',
    prevIndex,
    prevTerm,
    commit: prevIndex,
    entries: Array.from({ length: count }, (_, at) => entry(prevIndex + 1 + at, 3)),
  }
}

t.test('consecutive appends in one event loop iteration are sent as one message', async (t) => {
  const { transport, messages, timers } = openAlone()
  const to = nodeIdOf(2)
  // The empty append probes whether the logs match. The last append repeats an entry.
  for (const message of [append(4, 2, 1), append(5, 3, 0), append(5, 3, 3), append(7, 3, 1)]) {
    transport.send({ to, message })
  }
  transport.send({ to: nodeIdOf(3), message: append(4, 2, 1) })
  await Promise.resolve()
  for (const call of timers) call()
  const sent = messages.map((message) => {
    if (message.type !== 'append') return message.type
    const { prevIndex, prevTerm, commit, entries } = message
    return { prevIndex, prevTerm, commit, indexes: entries.map(({ index }) => index) }
  })
  t.same(sent, [
    { prevIndex: 4, prevTerm: 2, commit: 5, indexes: [5, 6, 7, 8] },
    { prevIndex: 4, prevTerm: 2, commit: 4, indexes: [5] },
    { prevIndex: 7, prevTerm: 3, commit: 7, indexes: [8] },
  ])
})

t.test(
  'appends wait for the previous response, or for 2 ms, and are then sent as one message',
  async (t) => {
    const { transport, messages, timers } = openAlone()
    const to = nodeIdOf(2)
    const send = async (...all: readonly Message[]): Promise<void> => {
      for (const message of all) transport.send({ to, message })
      await Promise.resolve()
    }
    const receive = async (message: Message): Promise<void> => {
      const peer = { nodeId: to } as MemberPeer
      transport.handlers.messages['raft']?.handle(peer, [to, nodeIdOf(1), message])
      await Promise.resolve()
    }
    const sent = (): readonly unknown[] =>
      messages.splice(0).map((message) => {
        if (message.type !== 'append') return message.type
        return { commit: message.commit, indexes: message.entries.map(({ index }) => index) }
      })
    for (let index = 5; index < 9; index++) await send(append(index - 1, 3, 1))
    t.same(sent(), [{ commit: 4, indexes: [5] }])
    await send({ ...header, term: 3, type: 'commit', commit: 8 })
    t.same(sent(), [], 'the commit index joins the pending batch')
    await receive({ ...header, term: 3, type: 'appendReply', match: 4 })
    t.same(sent(), [], 'an outdated response does not release the batch')
    await receive({ ...header, term: 3, type: 'appendReply', match: 5 })
    t.same(sent(), [{ commit: 8, indexes: [6, 7, 8] }])
    t.equal(timers.size, 0)
    await send(append(8, 3, 1))
    t.same(sent(), [])
    for (const call of timers) call()
    t.same(sent(), [{ commit: 8, indexes: [9] }], 'the batch is sent if the response is lost')
    await receive({ ...header, term: 3, type: 'appendReply', match: 9 })
    await send({ ...header, term: 3, type: 'commit', commit: 9 })
    t.same(sent(), ['commit'], 'without a pending batch, the commit index is sent separately')
  },
)

t.test("an agent that does not support the log's state level is sent no entries", async (t) => {
  const to = nodeIdOf(2)
  const peerWith = (...features: readonly string[]): MemberPeer => {
    const agreement = { features: new Set(features), peer: { agentVersion: '0.1.0' } }
    return { nodeId: to, agreement } as unknown as MemberPeer
  }
  for (const { name, level, peer, sent, isReceived } of [
    {
      name: 'first release',
      level: 1,
      peer: peerWith(),
      sent: ['append', 'append'],
      isReceived: true,
    },
    { name: 'not connected', level: 2, peer: undefined, sent: ['append'], isReceived: true },
    { name: 'older', level: 2, peer: peerWith('echo'), sent: [], isReceived: false },
    {
      name: 'same level',
      level: 2,
      peer: peerWith('state-2'),
      sent: ['append', 'append'],
      isReceived: true,
    },
    { name: 'one level behind', level: 3, peer: peerWith('state-2'), sent: [], isReceived: false },
  ]) {
    const { transport, messages, received, timers } = openAlone({
      level,
      ...(peer === undefined ? {} : { peer }),
    })
    for (const message of [append(4, 2, 0), append(9, 3, 1)]) transport.send({ to, message })
    await Promise.resolve()
    for (const call of timers) call()
    t.same(
      messages.map(({ type }) => type),
      sent,
      name,
    )
    const receive = (): void =>
      transport.handlers.messages['raft']?.handle(peer ?? peerWith(), [to, nodeIdOf(1), notice])
    if (isReceived) receive()
    else
      t.throws(receive, {
        code: 'permission-denied',
        message: /agent 0\.1\.0 on node .* upgrade it/,
      })
    t.equal(received.length, isReceived ? 1 : 0, name)
  }
})

t.test('entries are sent as bytes only to an agent that supports that encoding', async (t) => {
  for (const [features, isBytes] of [
    [[], false],
    [[entryBytesFeature], true],
  ] as const) {
    const peer = { agreement: { features: new Set(features) } } as unknown as MemberPeer
    const { transport, messages } = openAlone({ peer })
    transport.send({ to: nodeIdOf(2), message: append(4, 2, 3) })
    await Promise.resolve()
    t.equal((messages[0] as { entries: unknown }).entries instanceof Uint8Array, isBytes)
    t.same(readRaftMessage(messages[0]), append(4, 2, 3))
  }
})

t.test('a follower dials the other voters before an election needs them', async (t) => {
  const members = [1, 2, 3, 4].map((n) => ({ id: nodeIdOf(n), address: '', isVoter: n < 4 }))
  const leader = { nodeId: nodeIdOf(2) } as MemberPeer
  const times = { sentAtTicks: 0, electionTicks: 5 }
  const heartbeat = {
    ...header,
    ...times,
    type: 'heartbeat',
    commit: 0,
    round: 1,
    promises: {},
    isQuiet: false,
  }
  const dialsOf = (heartbeats: number, setting: Setting = {}): number[] => {
    const { transport, dialed } = openAlone({ ...setting, membership: { members, removed: [] } })
    for (let round = 0; round < heartbeats; round++) {
      transport.send({ to: nodeIdOf(2), message: notice })
      transport.handlers.messages['raft']?.handle(leader, [nodeIdOf(2), nodeIdOf(1), heartbeat])
    }
    return dialed
  }
  t.same(dialsOf(100), [2, 3])
  t.same(dialsOf(200), [2, 3, 2, 3], 'a failed dial is repeated rarely')
  t.same(dialsOf(200, { peer: leader }), [], 'an open connection is left alone')
  t.same(dialsOf(200, { isMetered: true }), [], 'a metered link gets no extra connection')
})
