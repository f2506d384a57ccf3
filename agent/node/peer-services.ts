// Assembles the services that nodes provide to each other: logs, image transfers, the routing mesh,
// addresses for standalone containers, and access to another node's API.

import type { Duplex } from 'node:stream'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { supports } from '../../core/object/agent-capability.ts'
import { isWanted } from '../../core/object/task.ts'
import { trafficProfileOf } from '../../core/object/traffic-profile.ts'
import type { View } from '../../core/store/view.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { isAccessSelection, type LogSelection } from '../../net/wire/log-messages.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import type { LocalImages } from '../containers/neighbor-images.ts'
import type { Trust } from '../keys/trust.ts'
import type { Handlers } from '../manager/handler-table.ts'
import { createImagePermits } from '../manager/image-permits.ts'
import type { LeaderClient } from '../manager/leader-client.ts'
import { createHoldings, type Holdings } from '../manager/node-holdings.ts'
import { createStorageReports, type StorageReports } from '../manager/storage-reports.ts'
import { createVolumeRemovals, type VolumeRemovals } from '../manager/volume-removals.ts'
import { type Attachments, createAttachments } from '../network/attachments.ts'
import type { HostRequest } from '../peers/host-access.ts'
import type { TaskLog } from '../peers/log-merge.ts'
import {
  createNodeImages,
  type ImagePermits,
  imageKind,
  type NodeImages,
} from '../peers/node-images.ts'
import { createNodeLogs, type LogRequest, type NodeLogs } from '../peers/node-logs.ts'
import { createNodeStreams, type NodeStreams, type RelayRow } from '../peers/node-streams.ts'
import { createPortReports, type PortReports, portReportKind } from '../peers/port-reports.ts'
import {
  hostAccessKind,
  openRemoteApi,
  remoteApiHandlers,
  remoteApiKind,
} from '../peers/remote-api.ts'
import { meshKinds } from '../traffic/messages.ts'
import type { Traffic } from '../traffic/traffic.ts'
import { Tunnels } from '../traffic/tunnels.ts'
import { usageKind } from '../usage/stream-kind.ts'
import { backupKind, checkDirectoryUser, directoryKind } from '../volume/backups/stream-kinds.ts'
import { checkKind, checkRoundSender, roundKind } from '../volume/copies/round-header.ts'
import { findIndexes } from './service-manifests.ts'

export interface PeerServicesOptions {
  readonly ownId: NodeId
  readonly peers: Peers
  readonly trust: Trust
  readonly isManager: () => boolean
  /** Returns the leader client while this node is a manager. */
  readonly leaderClient: () => LeaderClient | undefined
  /** This is a function because the worker that owns the executor is created later. */
  readonly executor: () => Pick<Executor, 'logs'>
  readonly traffic: Traffic
  /** Returns the port on which this node accepts other nodes. */
  readonly listenPort: () => number | undefined
  /** The images stored on this machine. */
  readonly images: LocalImages
  /** The agent's API socket. */
  readonly socketPath: string
  readonly clock: Clock
  readonly log: Log
}

export class PeerServices {
  readonly streams: NodeStreams
  readonly images: NodeImages
  readonly tunnels: Tunnels
  /** Requests overlay addresses for standalone containers. */
  readonly attachments: Attachments
  /** Collects statistics of published ports from all nodes. */
  readonly ports: PortReports
  /** Notifies the managers of volumes that the user has removed on this node. */
  readonly volumeRemovals: VolumeRemovals
  readonly holdings: Holdings
  readonly storageReports: StorageReports
  readonly #options: PeerServicesOptions
  readonly #permits: ImagePermits
  readonly #logs: NodeLogs

  constructor(options: PeerServicesOptions) {
    const { ownId, peers, trust, leaderClient, traffic, clock, log } = options
    const managers = (): readonly NodeId[] => trust.managers().map(({ id }) => id)
    this.#options = options
    this.streams = createNodeStreams(
      { ownId, peers, managers, isManager: options.isManager, clock },
      this.#relayedStreams(),
    )
    this.#permits = createImagePermits({
      ownId,
      peers,
      managers,
      leaderClient,
      indexesOf: (view, nodeId, image) =>
        findIndexes(view, options.images.manifests, { nodeId, image }),
    })
    this.images = createNodeImages({
      ownId,
      streams: this.streams,
      permits: this.#permits,
      isConnected: (nodeId) => peers.peer(nodeId) !== undefined,
      images: options.images,
      trafficProfile: () => {
        const view = leaderClient()?.stale().view
        return view && trafficProfileOf(view.cluster())
      },
      planPull: async (nodeId, image) => {
        const client = leaderClient()
        if (client === undefined) return undefined
        const { planPull } = await import('./pull-plan.ts')
        return planPull(client.stale().view, nodeId, image)
      },
      listenPort: options.listenPort,
      members: () => trust.table()?.rows ?? [],
      clock,
      log,
    })
    this.tunnels = new Tunnels({ peers, streams: this.streams, trust, traffic, clock, log })
    this.attachments = createAttachments({
      ownId,
      peers,
      managers,
      leaderClient: leaderClient,
      clock,
    })
    this.volumeRemovals = createVolumeRemovals({ ownId, peers, managers, leaderClient, clock })
    this.holdings = createHoldings({ ownId, peers, managers, leaderClient, clock })
    this.storageReports = createStorageReports({ ownId, peers, managers, leaderClient, clock })
    this.ports = createPortReports({
      ownId,
      streams: this.streams,
      own: async () => (await traffic.statistics())?.ports ?? traffic.status(),
      clock,
    })
    this.#logs = createNodeLogs({
      ownId,
      peers,
      managers,
      clock,
      log,
      executor: { logs: (...request) => options.executor().logs(...request) },
    })
  }

  /** Returns the handlers that every node provides. */
  nodeHandlers(): readonly Handlers[] {
    const { socketPath } = this.#options
    const handle: StreamHandler['handle'] = async ({ nodeId }, stream) =>
      (await import('../peers/host-access.ts')).serveHost(this.#options, nodeId, stream)
    return [
      this.#logs.nodeHandlers,
      this.streams.nodeHandlers,
      this.tunnels.handlers,
      { streams: this.ports.streams },
      remoteApiHandlers(socketPath),
      { streams: { [hostAccessKind]: { from: ['manager'], handle } } },
      this.images.handlers,
    ]
  }

  /** Returns the handlers that only managers provide. */
  managerHandlers(): readonly Handlers[] {
    const parts = [
      ...[this.#logs, this.streams, this.attachments, this.#permits],
      this.volumeRemovals,
      this.holdings,
      this.storageReports,
    ]
    return parts.map(({ managerHandlers }) => managerHandlers)
  }

  /** Streams the logs of tasks on any node. */
  readLogs(
    tasks: readonly TaskId[],
    request: Pick<LogRequest, 'log' | 'signal' | 'onMissed'>,
    view: () => View,
  ): AsyncIterable<readonly TaskLog[]> {
    const targets = isAccessSelection(request.log)
      ? accessLogTargets(tasks, request.log, view)
      : logTargets(tasks, view)
    return this.#logs.read({ ...request, ...targets })
  }

  /** Opens a connection to another node's API. Throws `unavailable`. */
  openApi(nodeId: NodeId, signal: AbortSignal): Promise<Duplex> {
    return openRemoteApi(this.streams, nodeId, signal)
  }

  async openHost(
    nodeId: NodeId,
    request: HostRequest & { readonly signal: AbortSignal },
  ): Promise<Duplex> {
    const { openHost } = await import('../peers/host-access.ts')
    return openHost({ ...this.#options, streams: this.streams }, nodeId, request)
  }

  isManager(nodeId: NodeId): boolean {
    return this.#options.trust.managers().some(({ id }) => id === nodeId)
  }

  /** Returns the kinds of streams that a manager relays between two other nodes. */
  #relayedStreams(): ReadonlyMap<string, RelayRow> {
    const anyNode = ['manager', 'worker'] as const
    const check: RelayRow['check'] = async ({ nodeId }) => this.tunnels.checkSender(nodeId)
    return new Map<string, RelayRow>([
      [meshKinds.ping, { from: anyNode }],
      [meshKinds.datagrams, { from: anyNode, check }],
      [meshKinds.connect, { from: anyNode, isLasting: true, check }],
      [imageKind, { from: anyNode, check: (...request) => this.images.check(...request) }],
      [roundKind, { from: anyNode, check: checkRoundSender }],
      [checkKind, { from: anyNode }],
      [backupKind, { from: ['manager'] }],
      [directoryKind, { from: anyNode, check: checkDirectoryUser }],
      [portReportKind, { from: ['manager'] }],
      [usageKind, { from: ['manager'] }],
      [remoteApiKind, { from: ['manager'] }],
      [hostAccessKind, { from: ['manager'] }],
    ])
  }
}

/** Any node may have served a service's requests, so all nodes with a proxy are asked. */
function accessLogTargets(
  services: readonly TaskId[],
  { follow }: LogSelection,
  view: () => View,
): Pick<LogRequest, 'tasks' | 'isAsked' | 'isAlive'> {
  const nodes = view()
    .all('node')
    .filter((node) => supports(node, 'access-logs'))
  return {
    tasks: nodes.flatMap((node) => services.map((id) => ({ id, nodeId: node.id }))),
    isAsked: (nodeId) => isWorthAsking(view(), nodeId, follow),
    isAlive: () => true,
  }
}

/**
 * Determines which nodes hold the tasks' logs, and whether to wait for each of those nodes if it is
 * unreachable.
 */
function logTargets(
  ids: readonly TaskId[],
  view: () => View,
): Pick<LogRequest, 'tasks' | 'isAsked' | 'isAlive'> {
  const isKept = (id: TaskId): boolean => {
    const task = view().get('task', id)
    return task !== undefined && isWanted(task)
  }
  return {
    // Skip tasks on removed nodes, so that a removed node is not reported as unavailable.
    tasks: ids.flatMap((id) => {
      const nodeId = view().get('task', id)?.nodeId
      const isKnown = nodeId !== undefined && view().get('node', nodeId) !== undefined
      return isKnown ? [{ id, nodeId }] : []
    }),
    isAsked: (nodeId, tasks) => isWorthAsking(view(), nodeId, tasks.some(isKept)),
    isAlive: (tasks) => tasks.some(isKept),
  }
}

/** A node that is down without `downAtMs` is connected, and has only reported a fault. */
function isWorthAsking(view: View, nodeId: NodeId, isLogOpen: boolean): boolean {
  const status = view.get('node', nodeId)?.status
  return status?.state !== 'down' || (isLogOpen && status.downAtMs === undefined)
}
