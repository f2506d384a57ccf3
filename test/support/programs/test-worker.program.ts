// A scripted worker that performs real joins, handshakes, sessions and streams without an agent.
// Its parent (test-worker.ts) controls it over IPC. It sends heartbeats automatically.

import { systemClock as clock } from '../../../agent/base/clock.ts'
import { version } from '../../../agent/base/version.ts'
import { createTrust } from '../../../agent/keys/trust.ts'
import { readGrant } from '../../../agent/manager/join-service.ts'
import { makeJoiningNode } from '../../../agent/node/join-cluster.ts'
import { parseNodeAddress } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { FileContent } from '../../../core/dispatch/protocol.ts'
import type { Task } from '../../../core/object/task.ts'
import type { MessageHandler } from '../../../net/cluster/connection.ts'
import { createPeers, type Peers } from '../../../net/cluster/peers.ts'
import type { Identity, TrustPolicy } from '../../../net/secure/handshake.ts'
import { parseJoinToken } from '../../../net/secure/join-token.ts'
import { readAssign } from '../../../net/wire/session-messages.ts'

/** A command from the parent. Every command gets a response. */
export type Order =
  | { readonly type: 'join'; readonly token: string }
  /** Sends a request to a manager. */
  | { readonly type: 'ask'; readonly kind: string; readonly body: unknown }
  /** Sends a one-way message to a manager. */
  | { readonly type: 'tell'; readonly kind: string; readonly body: unknown }
  /** Opens a stream to any node, and returns the first bytes that arrive. */
  | {
      readonly type: 'stream'
      readonly to: { readonly nodeId: NodeId; readonly address: string }
      readonly kind: string
      readonly header: unknown
    }
  /** Returns what the managers have assigned to this worker. */
  | { readonly type: 'look' }

export interface Assigned {
  readonly nodeId: NodeId
  readonly tasks: readonly Task[]
  readonly files: readonly FileContent[]
}

const timeoutMs = 10_000
const beatMs = 500

interface Member {
  readonly nodeId: NodeId
  readonly manager: NodeId
  readonly peers: Peers
  session: string | undefined
}

let member: Member | undefined
const tasks = new Map<string, Task>()
const files = new Map<string, FileContent>()

const nobody: TrustPolicy = { roleOf: () => undefined, clusterKeys: () => [] }

function openPeers(
  identity: () => Identity,
  trust: TrustPolicy,
  messages: Readonly<Record<string, MessageHandler>> = {},
): Peers {
  return createPeers({
    identity,
    trust,
    clock,
    agentVersion: version,
    log: () => {},
    admitGuest: () => {
      throw new CodedError('unavailable', 'a worker does not accept joins')
    },
    handlers: { messages, requests: {}, streams: {}, guests: {} },
    onFault: (error) => {
      throw error
    },
  })
}

/** Joins the cluster with the token, as `agent join` does. */
async function join(text: string): Promise<NodeId> {
  const { nodeId, keys } = makeJoiningNode(clock)
  const token = parseJoinToken(text)
  const newcomer = openPeers(() => {
    throw new CodedError('internal', 'a newcomer has no identity')
  }, nobody)
  const body = {
    nodeId,
    managerKey: keys.publicKey,
    managerAddress: '',
    address: '',
    availability: 'active',
  }
  const call = { addresses: token.addresses, keys, token, kind: 'join', body, timeoutMs }
  const reply = await newcomer.call(call)
  await newcomer.close()
  const grant = readGrant(reply.value)
  const trust = createTrust([reply.clusterKey], reply.successions)
  trust.take(grant.table)
  const identity: Identity = {
    clusterId: reply.certificate.clusterId,
    nodeId,
    clusterKey: reply.clusterKey,
    keys,
    successions: reply.successions,
    certificate: grant.certificate,
    incarnation: Buffer.from(clock.randomBytes(16)).toString('hex'),
  }
  const peers = openPeers(() => identity, trust, {
    'session.assign': { from: ['manager', 'newcomer'], handle: (_peer, said) => take(said) },
  })
  const [manager] = trust.managers()
  const { id, managerAddress = '' } = present(manager, 'a manager in the table')
  peers.setAddresses(id, [present(parseNodeAddress(managerAddress), 'its address')])
  member = { nodeId, manager: id, peers, session: undefined }
  return nodeId
}

function take(said: unknown): void {
  const { assignments } = readAssign(said)
  if (assignments.isComplete) {
    tasks.clear()
    files.clear()
  }
  for (const id of [...assignments.removed, ...assignments.removedFiles]) {
    tasks.delete(id)
    files.delete(id)
  }
  for (const task of assignments.tasks) tasks.set(task.id, task)
  for (const file of assignments.files) files.set(file.id, file)
}

async function carryOut(order: Order): Promise<unknown> {
  if (order.type === 'join') return join(order.token)
  const { nodeId, manager, peers } = present(member, 'a member')
  switch (order.type) {
    case 'ask':
      if (order.kind === 'session.open') {
        const { session } = order.body as { readonly session: string }
        present(member, 'a member').session = session
      }
      return peers.request(manager, order.kind, order.body, { timeoutMs })
    case 'tell':
      return peers.send(manager, order.kind, order.body)
    case 'stream': {
      const { to, kind, header } = order
      const address = present(parseNodeAddress(to.address), 'an address')
      if (to.nodeId !== manager) peers.setAddresses(to.nodeId, [address])
      const stream = await peers.openStream(to.nodeId, kind, header)
      const first = await stream.read()
      stream.reset()
      return first
    }
    case 'look':
      return { nodeId, tasks: [...tasks.values()], files: [...files.values()] } satisfies Assigned
    default:
      return order satisfies never
  }
}

function beat(): void {
  if (member?.session === undefined) return
  const { peers, manager, session } = member
  peers.request(manager, 'session.beat', { session }, { timeoutMs }).catch(() => undefined)
}

const tell = present(process.send, 'a channel to the parent').bind(process)
process.on('message', (said: { readonly number: number; readonly order: Order }) => {
  const { number, order } = said
  carryOut(order).then(
    (value) => tell({ number, value }),
    (error: unknown) => {
      if (!(error instanceof CodedError)) throw error
      tell({ number, error: { code: error.code, message: error.message } })
    },
  )
})
process.on('disconnect', () => process.exit(0))
setInterval(beat, beatMs)
tell({ number: 0 })
