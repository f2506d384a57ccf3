// Provides an in-memory cluster for route tests. It uses the real store, commands and controllers,
// and a fake worker that reports tasks as running without starting them.

import type { ControlApi, LocalState, TaskLogEntry } from '../../../agent/api/backend.ts'
import { createRecentLog } from '../../../agent/base/recent-log.ts'
import { ownNode } from '../../../agent/daemon/own-node.ts'
import type { InitRequest } from '../../../agent/node/requests.ts'
import { swarmTexts } from '../../../agent/node/swarm-texts.ts'
import { identityOf } from '../../../agent/stack-source/age.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type ClusterId, makeId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { Command, CommandAnswer } from '../../../core/command/command.ts'
import { runCommand } from '../../../core/command/run.ts'
import { reconcileCertificates } from '../../../core/control/domains/certificates.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import { applyOverlay, emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import { isEnded, type TaskState } from '../../../core/object/task.ts'
import { plainTimeline } from '../../../core/object/timeline.ts'
import type { Applied } from '../../../core/store/change.ts'
import { Store } from '../../../core/store/store.ts'
import type { View } from '../../../core/store/view.ts'
import { makeSigningKeys } from '../../../net/secure/crypto.ts'
import { issuerOf, trustRootOf } from '../../../net/secure/trust-root.ts'
import { makeRoot } from '../../../net/secure/x509.ts'
import { readRoots } from '../../../net/secure/x509-chain.ts'

export interface MemoryBackend extends ControlApi {
  /** The log entries of all tasks. */
  readonly written: TaskLogEntry[]
  /** The volumes that the user has removed from this node. */
  readonly givenUp: string[]
  /** The reasons of the reserved volumes, by name. */
  readonly reserved: Map<string, string>
  /** The network connections of standalone containers, as "NETWORK CONTAINER". */
  readonly connected: Set<string>
  /** Whether each task logs the line `started` when it starts. */
  isTalkative: boolean
  /** The error with which reads and writes fail, for example to simulate a missing leader. */
  failure: CodedError | undefined
}

const trialMsMax = 10

export function createMemoryBackend(): MemoryBackend {
  const random = numberedRandom(1)
  const listeners = new Set<(applied: readonly Applied[]) => void>()
  const written: TaskLogEntry[] = []
  const givenUp: string[] = []
  const reserved = new Map<string, string>()
  const connected = new Set<string>()
  let store = new Store()
  let nodeId: NodeId | undefined
  let index = 0
  let _timer: NodeJS.Timeout | undefined

  const endTrials = (): void => {
    _timer = undefined
    commit(() => ({ id: '', warnings: [] }))
    work()
  }
  const commit = (work: (draft: ReturnType<Store['draft']>) => CommandAnswer): CommandAnswer => {
    index += 1
    const draft = store.draft({ index, nowMs: Date.now() })
    const answer = work(draft)
    runControllers(draft, {
      services: draft.all('service').map((service) => service.id),
      random,
      // Only a very short trial ends automatically, so that other tests see a state that does not change.
      wake: (_id, atMs) => {
        const waitMs = atMs - draft.nowMs
        if (waitMs > 0 && waitMs <= trialMsMax) _timer ??= setTimeout(endTrials, trialMsMax).unref()
      },
    })
    if (nodeId !== undefined) {
      reconcileCertificates(draft, { wallMs: Date.now(), leaderId: nodeId, managers: [nodeId] })
    }
    const applied = store.apply(index, draft.changes())
    for (const listener of [...listeners]) listener(applied)
    return answer
  }
  const run = (command: Command): CommandAnswer =>
    commit((draft) => runCommand(draft, command, { random, hasQuorumWithout: () => true }))

  /** Simulates the worker by moving each task directly to its desired state. */
  const work = (): void => {
    for (;;) {
      const moved = store.committed.all('task').flatMap((task) => {
        const state = nextState(task.status.state, task.desiredState)
        if (task.nodeId === undefined || state === undefined) return []
        const container = {
          id: task.id.padEnd(64, '0').replace(/[^0-9a-f]/g, 'a'),
          pid: 1,
          exitCode: 0,
        }
        const status = {
          state,
          atMs: Date.now(),
          message: state === 'running' ? 'started' : state,
          container,
        }
        return [{ id: task.id, status }]
      })
      for (const task of store.committed.all('task')) {
        if (!backend.isTalkative || moved.every(({ id }) => id !== task.id)) continue
        if (written.some(({ taskId }) => taskId === task.id)) continue
        const time = '2026-01-01T00:00:00.000000000Z'
        written.push(logged(task, { stream: 'stdout', time, text: 'started' }))
      }
      if (moved.length === 0 || nodeId === undefined) return
      run({ type: 'tasks.report', nodeId, reports: moved })
    }
  }

  const check = (): void => {
    if (backend.failure !== undefined) throw backend.failure
    if (nodeId === undefined) throw new CodedError('not-in-swarm', swarmTexts.notManager)
  }

  const init = (request: InitRequest): NodeId => {
    if (nodeId !== undefined) throw new CodedError('unavailable', swarmTexts.isPart)
    nodeId = makeId<NodeId>(random)
    run({
      type: 'cluster.init',
      clusterId: makeId<ClusterId>(random),
      spec: request.spec,
      key: { publicKey: new Uint8Array(32), privateKey: new Uint8Array(32) },
      joinSecrets: { worker: 'w'.repeat(25), manager: 'm'.repeat(25) },
      node: {
        id: nodeId,
        keys: { worker: new Uint8Array(32), manager: new Uint8Array(32) },
        managerAddress: '127.0.0.1:2377',
        address: '127.0.0.1',
        availability: request.availability,
      },
      defaultAddressPool: request.defaultAddressPool,
      subnetSize: request.subnetSize ?? 24,
      dataPathPort: request.dataPathPort ?? 4789,
    })
    run({
      type: 'node.describe',
      id: nodeId,
      address: '127.0.0.1',
      description: {
        hostname: 'n1',
        platform: { architecture: 'x86_64', os: 'linux' },
        resources: { nanoCpus: 2e9, memoryBytes: 4 * 2 ** 30, generic: [] },
        engine: { version: '20.10.24', labels: {}, plugins: [{ type: 'Log', name: 'json-file' }] },
        runtime: 'docker',
        agentVersion: '0.1.0',
        network: {
          addresses: ['127.0.0.1'],
          routes: [{ destination: '172.17.0.0/16', interface: 'docker0' }],
          port: 4789,
          hasAes: true,
          missing: [],
        },
      },
    })
    return nodeId
  }

  const backend: MemoryBackend = {
    written,
    givenUp,
    reserved,
    connected,
    isTalkative: false,
    failure: undefined,
    state: (): LocalState => {
      const clusterId = store.committed.cluster()?.id
      return {
        state: nodeId === undefined ? 'inactive' : 'active',
        ...(nodeId === undefined ? {} : { nodeId }),
        ...(clusterId === undefined ? {} : { clusterId }),
        nodeAddress: nodeId === undefined ? '' : '127.0.0.1',
        isManager: nodeId !== undefined,
        remoteManagers: nodeId === undefined ? [] : [{ nodeId, address: '127.0.0.1:2377' }],
        agentVersion: '0.1.0',
        runtime: 'docker',
      }
    },
    read: async (): Promise<View> => {
      check()
      return store.committed
    },
    submit: async (command) => {
      check()
      const answer = run(command)
      work()
      return answer
    },
    init: async (request) => init(request),
    join: async () => [],
    reconnect: async () => ({ results: [], isConnected: true, isLocked: false }),
    recover: async () => ({
      epoch: 2,
      index: 1,
      uncommitted: 0,
      term: 1,
      forgotten: [],
      services: 0,
      nodes: 1,
    }),
    leave: async () => {
      store = new Store()
      nodeId = undefined
    },
    unlock: async () => {
      throw new CodedError('conflict', 'swarm is not locked')
    },
    unlockKey: async () => '',
    joinTokens: async () => {
      check()
      const secrets = store.committed.cluster()?.joinSecrets
      const token = (secret: string): string => `SWMTKN-1-${'d'.repeat(50)}-${secret}`
      return { worker: token(secrets?.worker ?? ''), manager: token(secrets?.manager ?? '') }
    },
    peerHost: () => undefined,
    voting: () => ({}),
    managerStatus: (id) =>
      id === nodeId
        ? { isLeader: true, isVoter: true, reachability: 'reachable', address: '127.0.0.1:2377' }
        : undefined,
    watch: (listener) => {
      listeners.add(listener)
      return () => void listeners.delete(listener)
    },
    logs: async function* (tasks, options) {
      const wanted = written.filter((entry) => tasks.includes(entry.taskId))
      yield options.tail === undefined ? wanted : wanted.slice(wanted.length - options.tail)
    },
    backup: async () => ({ bytes: new Uint8Array(0) }),
    restore: async () => asId<NodeId>(''),
    volumeProgress: () => undefined,
    localTasks: () => undefined,
    localVolumes: () => ({
      freezer: { takeTurn: async () => () => undefined },
      data: { records: new Map(), follow: () => {}, whileRemoving: (_name, remove) => remove() },
      usedNames: () => [],
      forget: async () => {},
      reservations: () => [...reserved].map(([name, reason]) => ({ name, reason })),
      unreserve: async (name) => void reserved.delete(name),
    }),
    holdings: async () => undefined,
    freeVolume: async () => {},
    giveUpVolumes: async (names) => void givenUp.push(...names),
    openApi: async () => {
      throw new CodedError('unavailable', 'there is no other node')
    },
    makeJoinSecret: () => crypto.randomUUID().replaceAll('-', '').slice(0, 25),
    stale: () => ({ view: store.committed, ageMs: 0 }),
    leaderReport: async () => ({ type: 'report', awaitedIds: [], learnerIds: [] }),
    isNameTaken: async () => false,
    verdict: async () => ({ kinds: [], problemCount: 0, isUrgent: false, transitionCount: 0 }),
    leaderTime: () => ({
      nowMs: Date.now(),
      clusterMs: Date.now(),
      timeline: plainTimeline,
      wrongClocks: [],
    }),
    own: () => {
      const { description } = store.committed.get('node', nodeId ?? '') ?? {}
      return ownNode(backend.state(), { ...(description && { description }), found: {} })
    },
    examineOwn: async () => backend.own(),
    stackIdentity: async (stack) => {
      const seed = (await backend.read()).cluster()?.ageSeed
      return seed && identityOf(seed, stack)
    },
    makeHostRoot: async (name) => makeRoot(name),
    readRoots: async (text, what) => readRoots(text, what),
    trustRoot: ({ key }) => trustRootOf(key),
    issuerKey: (key) => issuerOf(key).publicKey,
    makeClusterKey: () => ({ key: makeSigningKeys() }),
    makeUnlockKey: () => crypto.getRandomValues(new Uint8Array(32)),
    attach: async () => undefined,
    overlay: () => {
      if (nodeId === undefined) return emptyOverlay
      return applyOverlay(emptyOverlay, new OverlayTable(store.committed).open(nodeId), true)
    },
    connectContainer: async ({ networkId, container }) => {
      connected.add(`${networkId} ${container}`)
    },
    disconnectContainer: async ({ networkId, container }) => {
      connected.delete(`${networkId} ${container}`)
    },
    recentLog: createRecentLog(),
    metrics: async () => [],
    agentFiles: () => {
      throw new Error('this backend stores no executables')
    },
    checkPaths: async (paths) => paths.map((path) => ({ path, kind: 'unchecked' })),
    portReports: async (_service, nodes) => nodes.map((id) => ({ nodeId: id, reports: [] })),
    kernelLacks: () => ['Network: no IPv6'],
    damages: () => [],
    untrustedNodes: () => [],
    usesWorkerKey: () => false,
    namesWithoutKey: () => [],
    nowMs: () => Date.now(),
  }
  return backend
}

function nextState(state: TaskState, desired: string): TaskState | undefined {
  if (isEnded(state)) return undefined
  if (desired === 'running') return state === 'running' ? undefined : 'running'
  if (desired === 'ready') return state === 'ready' ? undefined : 'ready'
  return 'shutdown'
}

/** Builds a log entry for a task. */
export function logged(
  task: { readonly id: TaskId; readonly nodeId?: NodeId },
  line: { readonly stream: 'stdout' | 'stderr'; readonly time: string; readonly text: string },
): TaskLogEntry {
  return {
    taskId: task.id,
    nodeId: task.nodeId ?? asId<NodeId>(''),
    stream: line.stream,
    time: line.time,
    data: Buffer.from(`${line.text}\n`),
  }
}
