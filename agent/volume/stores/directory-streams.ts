// Opens and authorizes the streams to a backup directory on another node (SKEP_NODE). A manager may
// use any directory. A worker may use a directory if the orders of the directory's node list that
// worker, or while a manager holds a stream open that grants the access for an on-demand job.

import type { Duplex } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { type BackupTarget, describeTarget } from '../../../core/object/volume/backup-target.ts'
import type { StorageOrders } from '../../../core/object/volume/storage-order.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { collectEagerly } from '../../../net/native/gc-pressure.ts'
import { id, optional, struct, text } from '../../../net/wire/check.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import { directoryKind } from '../backups/stream-kinds.ts'
import { serveDirectory } from './remote-store.ts'

export interface BackupDirectoriesOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  /** A directory on a local disk, for the writes that are too large for memory. */
  readonly spoolDirectory: string
  readonly orders: () => StorageOrders
  readonly isManager: (nodeId: NodeId) => boolean
}

interface Header {
  readonly path: string
  /** The node that opened the stream. A relaying manager has verified this field. */
  readonly fromId: NodeId
  /** If present, the stream carries no requests, and grants access to this node. */
  readonly userId?: NodeId | undefined
}

const readHeader = struct<Header>('header', {
  path: text(4096),
  fromId: id<NodeId>,
  userId: optional(id<NodeId>),
})

export class BackupDirectories {
  readonly #options: BackupDirectoriesOptions
  readonly #grants = new Set<Header>()

  constructor(options: BackupDirectoriesOptions) {
    this.#options = options
  }

  /**
   * Returns the stream for `openStore`, or undefined if the target needs none. `nodeId` is the node
   * that SKEP_NODE names. The caller destroys the stream.
   */
  async connect(
    target: BackupTarget,
    nodeId: NodeId | undefined,
    signal: AbortSignal,
  ): Promise<Duplex | undefined> {
    const { location } = target
    if (location.type !== 'directory' || location.node === undefined) return undefined
    if (nodeId === undefined) {
      const text = `the backup target has SKEP_NODE=${location.node}, which does not name exactly one node: see "agent node ls"`
      throw new CodedError('not-found', text)
    }
    if (nodeId === this.#options.ownId) return undefined
    return asDuplex(await this.#open({ target, nodeId }, signal), new Uint8Array(0))
  }

  /** On a manager, lets the node `userId` use the target's directory on `nodeId` during `work`. */
  async withAccess<T>(
    access: { target: BackupTarget; nodeId: NodeId | undefined; userId: NodeId },
    work: () => Promise<T>,
    signal: AbortSignal,
  ): Promise<T> {
    const { target, nodeId, userId } = access
    const { ownId, isManager } = this.#options
    if (nodeId === undefined || nodeId === userId || isManager(userId)) return await work()
    if (nodeId === ownId) {
      return await this.#granting({ path: target.location.path, fromId: ownId, userId }, work)
    }
    const stream = await this.#open({ target, nodeId, userId }, signal)
    return await work().finally(() => stream.reset())
  }

  /** Handles a stream from another node. Throws `permission-denied`. */
  async serve(peer: Pick<MemberPeer, 'nodeId' | 'role'>, stream: MuxStream): Promise<void> {
    const header = readHeader(stream.header)
    const { path, fromId, userId } = header
    const authorize = (): void => {
      const { orders, isManager } = this.#options
      const isListed =
        orders().directories.some((each) => each.path === path && each.nodeIds.includes(fromId)) ||
        [...this.#grants].some((each) => each.path === path && each.userId === fromId)
      const isSender = peer.role === 'manager' || peer.nodeId === fromId
      if (isSender && (isManager(fromId) || (isListed && userId === undefined))) return
      throw new CodedError('permission-denied', `node ${fromId} may not use the directory ${path}`)
    }
    authorize()
    const accept = (): Promise<void> => stream.write(Uint8Array.of(0))
    if (userId !== undefined) {
      return await this.#granting(header, () => accept().then(() => stream.closed()))
    }
    await accept()
    const places = { root: path, spoolDirectory: this.#options.spoolDirectory }
    await serveDirectory(places, stream, authorize).finally(collectEagerly())
  }

  async #granting<T>(grant: Header, work: () => Promise<T>): Promise<T> {
    this.#grants.add(grant)
    return await work().finally(() => this.#grants.delete(grant))
  }

  /** Opens a stream, and waits for the byte with which the other node accepts it. */
  async #open(
    { target, nodeId, userId }: { target: BackupTarget; nodeId: NodeId; userId?: NodeId },
    signal: AbortSignal,
  ): Promise<MuxStream> {
    const { ownId, streams } = this.#options
    const header: Header = { path: target.location.path, fromId: ownId, userId }
    try {
      const stream = await streams.open(nodeId, { kind: directoryKind, header, signal })
      await stream.read()
      return stream
    } catch (cause) {
      if (!(cause instanceof CodedError) || signal.aborted) throw cause
      const text = `cannot open the backup directory ${describeTarget(target)}: ${cause.message}; check that both nodes are online and run this version of the agent`
      throw new CodedError('unavailable', text, { cause })
    }
  }
}
