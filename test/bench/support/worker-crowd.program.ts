// Runs many workers in one process, for benchmarks of their managers. The joins, handshakes,
// sessions and worker state machines are real, but there are no engines, and a task counts as
// running shortly after it is started. A job then completes. Run
// `node worker-crowd.program.ts COUNT FIRST TOKEN`, and control it with these IPC messages:
//
//   'count'   returns the crowd's state
//   'begin'   returns the state, and starts joining all workers
//   'join'    returns the state after one more worker has joined
//   'scatter' makes each later operation on a container take a random, longer time
//   'hurry'   undoes 'scatter'
//   'cut'     silences every twentieth worker
//   'request-images' makes each later task request its image from the manager (crowd-images.ts)
//
// The workers share one member table, because real workers would keep their copies on separate
// machines.

import { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseHostPort } from '../../../agent/base/addresses.ts'
import { systemClock as clock } from '../../../agent/base/clock.ts'
import { ownCpuMs } from '../../../agent/base/memory.ts'
import { stateLevel, version } from '../../../agent/base/version.ts'
import type { Executor, ExecutorEvent } from '../../../agent/containers/executor.ts'
import { createTrust, type Trust } from '../../../agent/keys/trust.ts'
import { readGrant } from '../../../agent/manager/join-service.ts'
import { makeJoiningNode } from '../../../agent/node/join-cluster.ts'
import { SessionClient } from '../../../agent/worker/session-client.ts'
import { WorkerHost } from '../../../agent/worker/worker-host.ts'
import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { type ListedVolumes, WorkerMachine } from '../../../core/machine/worker.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { createPeers, type Peers } from '../../../net/cluster/peers.ts'
import type { Identity } from '../../../net/secure/handshake.ts'
import { parseJoinToken } from '../../../net/secure/join-token.ts'
import { createImageRequester, type ReceivedDelta } from './crowd-images.ts'
import { cpuMs, v8Threads } from './process-usage.ts'

export type CrowdOrder = 'count' | 'begin' | 'join' | 'scatter' | 'hurry' | 'cut' | 'request-images'

/** The state of the crowd, as reported to the parent. */
export interface CrowdState {
  readonly joined: number
  /** Workers whose session is open. */
  readonly open: number
  readonly tasks: number
  /** The assignments and changes of the member table that the workers have received. */
  readonly messages: number
  /** The CPU time of this process since its start. */
  readonly cpuMs: number
  /** The part of `cpuMs` that V8's background threads used. */
  readonly v8Ms: number
  /** When each worker's last session was opened, in ms since 1970. */
  readonly welcomedAtMs: readonly number[]
  /** The deltas that the workers have received completely. */
  readonly deltas: readonly ReceivedDelta[]
  /** The most recent error of a join or session. */
  readonly lastError: string
}

/** The simulated times for preparing and starting a container. */
const prepareMs = 10
const startMs = 100
const scatterMsMax = 2_000
/**
 * The number of concurrent joins. More joins would only queue, and would time out on a busy
 * machine.
 */
const joinsAtOnce = 4
const joinTimeoutMs = 20_000

interface Worker {
  readonly client: SessionClient
  readonly machine: WorkerMachine
  welcomedAtMs: number
}

const [countText = '', firstText = '', token = ''] = process.argv.slice(2)
const workers: Worker[] = []
let trust: Trust | undefined
let lastError = ''
let messages = 0
let scatterMs = 0
let isRequestingImages = false
const deltas: ReceivedDelta[] = []

const log = (): void => {}
function fail(error: unknown): void {
  console.error(error)
  process.exit(1)
}

/** Returns an executor that pretends to run containers. */
function makeExecutor(peers: Peers): Executor {
  const requestImage = createImageRequester((kind, header) =>
    peers.openStream(present(trust?.managers()[0], 'a manager').id, kind, header),
  )
  const pause = async (ms: number, signal: AbortSignal): Promise<void> =>
    clock.sleep(ms + Math.random() * scatterMs, signal)
  const openQueue = (): Readable => new Readable({ objectMode: true, read: () => {} })
  const [events, listings] = [openQueue(), openQueue()]
  const volumes = new Map<string, number>()
  const list = (): ListedVolumes => ({
    names: [...volumes.keys()],
    present: [...volumes].map(([name, createdAtMs]) => ({ name, createdAtMs })),
    missing: [],
  })
  return {
    kind: 'docker',
    describe: () => Promise.reject(new CodedError('internal', 'the crowd describes itself')),
    prepare: async (task, signal) => {
      await pause(prepareMs, signal)
      if (isRequestingImages)
        await requestImage(task.spec.container.image).then((own) => deltas.push(...own), fail)
      for (const { name } of task.volumes ?? []) {
        if (volumes.has(name)) continue
        volumes.set(name, Date.now() + Math.random())
        listings.push(list())
      }
      return { containerId: task.id.padEnd(64, '0') }
    },
    start: async (task, signal) => {
      await pause(startMs, signal)
      if (task.jobIteration !== undefined) {
        const exit = { exitCode: 0, isOomKilled: false }
        const event: ExecutorEvent = { type: 'exited', taskId: task.id, exit }
        clock.after(startMs + Math.random() * scatterMs, () => events.push(event))
      }
      const container = { id: task.id.padEnd(64, '0'), pid: 1, exitCode: 0 }
      const nothing = { ports: [], addresses: [], endpoints: [], resolvers: [] }
      return { container, ...nothing, hasHealthCheck: false }
    },
    wait: () => new Promise(() => {}),
    stop: (_task, _graceNs, signal) => pause(startMs, signal),
    release: async () => {},
    remove: (_id, signal) => pause(prepareMs, signal),
    health: async () => ({ state: 'running', health: 'none' }),
    checkEarly: () => {},
    list: async () => [],
    logs: async function* () {},
    ensureNetwork: async () => {},
    removeNetwork: async () => {},
    networks: async () => [],
    standalone: {
      list: async () => [],
      changes: async function* () {},
      hasOwnNetwork: async () => false,
      connect: async () => {},
      disconnect: async () => {},
      find: (name) => Promise.reject(new CodedError('not-found', `No such container: ${name}`)),
      side: async () => undefined,
    },
    volumes: {
      look: async () => list(),
      watch: async function* () {
        yield* listings
      },
      forget: async () => {},
      reservations: () => [],
      usedNames: () => [],
      unreserve: async () => {},
      notice: async () => {},
      data: { records: new Map(), follow: () => {} },
      hostPathOf: () => undefined,
      directoryOf: () => undefined,
      wasFrozen: () => false,
      freezer: { takeTurn: async () => () => undefined },
    },
    volumeHost: () => ({
      get keeper(): never {
        throw new Error('a simulated worker has no volumes')
      },
      containers: async () => [],
      pidOf: async () => 0,
      stop: async () => {},
      fetchImage: async () => {},
    }),
    watch: async function* (): AsyncGenerator<ExecutorEvent> {
      yield { type: 'connected' }
      yield* events
    },
    close: async () => {},
  }
}

function describe(name: string): NodeDescription {
  return {
    hostname: name,
    platform: { architecture: 'x86_64', os: 'linux' },
    resources: { nanoCpus: 4e9, memoryBytes: 8 * 2 ** 30, generic: [] },
    engine: { version: '20.10.24', labels: {}, plugins: reportedFeatures('docker') },
    runtime: 'docker',
    agentVersion: version,
    stateLevel,
    hasSlotAddresses: true,
    network: {
      addresses: ['192.168.1.10'],
      routes: [{ destination: '192.168.1.0/24', interface: 'eth0' }],
      port: 2377,
      hasAes: true,
      missing: [],
    },
  }
}

/**
 * Joins the cluster with the token, as `agent join` does, and starts a worker with the new
 * identity.
 */
async function join(name: string): Promise<Worker> {
  const { nodeId, keys } = makeJoiningNode(clock)
  const parsed = parseJoinToken(token)
  const nobody = openPeers(nodeId, () => {
    throw new CodedError('internal', 'a newcomer has no identity')
  })
  const ask = {
    nodeId,
    managerKey: keys.publicKey,
    managerAddress: '',
    address: '',
    availability: 'active',
  }
  const { addresses } = parsed
  const call = { addresses, keys, token: parsed, kind: 'join', body: ask, timeoutMs: joinTimeoutMs }
  const reply = await nobody.peers.call(call)
  await nobody.peers.close()
  const grant = readGrant(reply.value)
  trust ??= createTrust([reply.clusterKey], reply.successions)
  if (trust.table() === undefined) trust.take(grant.table)
  const identity: Identity = {
    clusterId: reply.certificate.clusterId,
    nodeId,
    clusterKey: reply.clusterKey,
    successions: reply.successions,
    keys,
    certificate: grant.certificate,
    incarnation: Buffer.from(clock.randomBytes(16)).toString('hex'),
  }
  return openWorker(name, { nodeId, identity, trust })
}

function openPeers(
  nodeId: NodeId,
  identity: () => Identity,
  client: () => SessionClient | undefined = () => undefined,
): { readonly nodeId: NodeId; readonly peers: Peers; readonly rows: { messages: object } } {
  const rows = { messages: {} }
  const peers = createPeers({
    identity,
    trust: trust ?? { roleOf: () => undefined, clusterKeys: () => [] },
    admitGuest: () => {
      throw new CodedError('unavailable', 'a worker does not accept joins')
    },
    handlers: { messages: rows.messages, requests: {}, streams: {}, guests: {} },
    agentVersion: version,
    clock,
    log,
    onPeerDown: (id) => client()?.peerDown(id),
    onFault: fail,
  })
  return { nodeId, peers, rows }
}

function openWorker(
  name: string,
  member: { readonly nodeId: NodeId; readonly identity: Identity; readonly trust: Trust },
): Worker {
  const { nodeId, identity, trust: members } = member
  let client: SessionClient | undefined
  const { peers, rows } = openPeers(
    nodeId,
    () => identity,
    () => client,
  )
  const machine = new WorkerMachine()
  const learn = (): void => {
    for (const { id, managerAddress } of members.managers()) {
      if (managerAddress !== undefined) peers.setAddresses(id, [parseHostPort(managerAddress)])
    }
  }
  learn()
  const host = new WorkerHost({
    machine,
    executor: makeExecutor(peers),
    ingress: { setTable: () => {}, setHosts: () => {}, drain: async () => {} },
    clock,
    log,
    report: (reports, volumes) => client?.report(reports, volumes),
    store: () => {},
    node: () => ({ hostname: '', platform: { architecture: '', os: '' } }),
    leaseOverMs: () => 0,
    overlay: {
      setState: () => {},
      ready: async () => {},
      started: () => {},
      ended: () => {},
      engineFound: () => {},
    },
    onEngine: () => {},
    onEngineLost: () => {},
    onFatal: fail,
  })
  const worker: { -readonly [Key in keyof Worker]: Worker[Key] } = {
    client: new SessionClient({
      ownId: nodeId,
      peers,
      managers: () => members.managers().map(({ id }) => id),
      router: () => undefined,
      openRequest: () => ({
        incarnation: identity.incarnation,
        description: describe(name),
        address: '127.0.0.1',
        reports: host.reports(),
        ...defined({ volumes: host.volumes() }),
        tableIndex: members.table()?.index ?? 0,
      }),
      onWelcome: (welcome) => {
        worker.welcomedAtMs = Date.now()
        if (welcome.table.length > 0) members.take(welcome.table)
        learn()
      },
      onAssign: (assignments) => {
        messages++
        host.assign(assignments)
      },
      onTable: (change) => {
        messages++
        if (!members.takeChange(change)) client?.renew()
      },
      onReached: (isReached, silentMs) => host.setReached(isReached, silentMs),
      onLease: () => {},
      onRefused: (_manager, error) => {
        lastError = error.message
      },
      clock,
      log: (_level, _event, fields) => {
        const reason = fields?.['reason']
        if (reason !== undefined) lastError = String(reason)
      },
    }),
    machine,
    welcomedAtMs: 0,
  }
  client = worker.client
  Object.assign(rows.messages, client.handlers.messages)
  host.restore({ tasks: [], files: [], overlay: emptyOverlay, mesh: noMeshChange })
  host.start()
  client.start()
  return worker
}

function state(): CrowdState {
  return {
    cpuMs: ownCpuMs(),
    v8Ms: cpuMs('self', v8Threads),
    joined: workers.length,
    open: workers.filter(({ client }) => client.isOpen).length,
    tasks: workers.reduce((sum, { machine }) => sum + machine.reports().length, 0),
    welcomedAtMs: workers.map(({ welcomedAtMs }) => welcomedAtMs),
    messages,
    deltas,
    lastError,
  }
}

async function joinAll(count: number, first: number): Promise<void> {
  let next = 0
  const line = async (): Promise<void> => {
    while (next < count) {
      const name = `w${first + next++}`
      for (;;) {
        try {
          workers.push(await join(name))
          break
        } catch (error) {
          if (!(error instanceof CodedError)) throw error
          lastError = error.message
          await sleep(200)
        }
      }
    }
  }
  await Promise.all(Array.from({ length: joinsAtOnce }, line))
}

const tell = present(process.send, 'a channel to the parent').bind(process)
process.on('message', (order: CrowdOrder) => {
  if (order === 'begin') joinAll(Number(countText), Number(firstText)).catch(fail)
  if (order === 'scatter') scatterMs = scatterMsMax
  if (order === 'hurry') scatterMs = 0
  if (order === 'request-images') isRequestingImages = true
  if (order === 'cut')
    for (const [at, { client }] of workers.entries()) if (at % 20 === 0) client.close()
  // Late workers get negative numbers, so that their names differ from those of the initial
  // workers.
  const joining = joinAll(order === 'join' ? 1 : 0, -workers.length)
  joining.then(() => tell(state()), fail)
})
process.on('disconnect', () => process.exit(0))
