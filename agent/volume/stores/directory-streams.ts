// Opens and authorizes the streams to a backup target that another node serves (SKEP_NODE). A manager may
// use any target. A worker may use the repositories that the serving node's orders list for it, and those
// that a manager grants it for an on-demand job, for as long as the manager holds a stream open.

import type { Duplex } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import {
  type BackupTarget,
  isServedStore,
  parseTarget,
  servedPathOf,
} from '../../../core/object/volume/backup-target.ts'
import type { StorageOrders } from '../../../core/object/volume/storage-order.ts'
import { createSemaphore, type Semaphore } from '../../../net/base/semaphore.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { collectEagerly } from '../../../net/native/gc-pressure.ts'
import {
  flag,
  id,
  list,
  optional,
  readFields,
  struct,
  text,
  trusted,
} from '../../../net/wire/check.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { type Clock, systemClock } from '../../base/clock.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import { directoryKind } from '../backups/stream-kinds.ts'
import { putBackDeleted } from './deleted-files.ts'
import { openDirectStore } from './open-store.ts'
import { type StoreRequest, serveRequests } from './remote-store.ts'
import { type Access, ServedStore, type Usage } from './served-store.ts'

export interface BackupDirectoriesOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  /** A directory on a local disk, for the writes that are too large for memory. */
  readonly spoolDirectory: string
  readonly orders: () => StorageOrders
  readonly isManager: (nodeId: NodeId) => boolean
  readonly clock?: Clock
}

/** What a manager allows for the length of one job. A released manager names no repositories. */
export interface Grant extends Omit<Access, 'location'> {
  readonly userId: NodeId
  /** True if the job reads the backups of a lost node, whose recent deletions are undone first. */
  readonly isOfLostNode?: boolean | undefined
}

/** With a `userId`, the stream carries no requests. Only a manager may send the optional fields. */
interface Header extends Omit<Grant, 'userId'> {
  readonly path: string
  /** The node that opened the stream. A relaying manager has verified this field. */
  readonly fromId: NodeId
  readonly userId?: NodeId | undefined
  /** The server behind `path`, with its credentials. */
  readonly server?: Access['location'] | undefined
}

const readHeader = struct<Header>('header', {
  path: text(4096),
  fromId: id<NodeId>,
  userId: optional(id<NodeId>),
  server: optional(trusted<Access['location']>(readFields)),
  repositories: optional(list(text(255), 1024)),
  forgottenId: optional(text(64)),
  isOfLostNode: optional(flag),
})

export class BackupDirectories {
  readonly #options: BackupDirectoriesOptions
  readonly #clock: Clock
  readonly #grants = new Set<Header>()
  /** A node has one request in progress at a time, which limits the memory that it can occupy. */
  readonly #users = new Map<NodeId, { readonly turns: Semaphore; readonly usage: Usage }>()

  constructor(options: BackupDirectoriesOptions) {
    this.#options = options
    this.#clock = options.clock ?? systemClock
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
    if (location.node === undefined) return undefined
    if (nodeId === undefined) {
      const text = `the backup target has SKEP_NODE=${location.node}, which does not name exactly one node that can serve it: see "agent status"`
      throw new CodedError('not-found', text)
    }
    if (nodeId === this.#options.ownId) return undefined
    return asDuplex(
      await this.#open({ target, nodeId }, this.#headerOf(target), signal),
      new Uint8Array(0),
    )
  }

  /** On a manager, lets the node `userId` use the target through `nodeId` during `work`. */
  async withAccess<T>(
    { target, nodeId, ...grant }: Grant & { target: BackupTarget; nodeId: NodeId | undefined },
    work: () => Promise<T>,
    signal: AbortSignal,
  ): Promise<T> {
    const { ownId, isManager } = this.#options
    const hasAccess = nodeId === grant.userId || isManager(grant.userId)
    if (nodeId === undefined || (hasAccess && !grant.isOfLostNode)) return await work()
    const header = { ...this.#headerOf(target), ...grant }
    if (nodeId === ownId) return await this.#granting(header, work)
    const stream = await this.#open({ target, nodeId }, header, signal)
    return await work().finally(() => stream.reset())
  }

  /** Handles a stream from another node. Throws `permission-denied`. */
  async serve(peer: Pick<MemberPeer, 'nodeId' | 'role'>, stream: MuxStream): Promise<void> {
    const header = readHeader(stream.header)
    const { fromId, userId } = header
    if (peer.role !== 'manager' && peer.nodeId !== fromId) throw refusalOf(header)
    const access = this.#accessOf(header)
    const accept = (): Promise<void> => stream.write(Uint8Array.of(0))
    if (userId !== undefined) {
      return await this.#granting(header, () => accept().then(() => stream.closed()))
    }
    await accept()
    const { turns, usage } = this.#users.get(fromId) ?? {
      turns: createSemaphore(1),
      usage: { sinceMs: this.#clock.steadyMs(), bytes: 0 },
    }
    this.#users.set(fromId, { turns, usage })
    const store = new ServedStore(access, { clock: this.#clock, usage })
    await serveRequests(stream, {
      spoolDirectory: this.#options.spoolDirectory,
      inTurn: (work) => (access.repositories ? turns.run(work, stream.signal) : work()),
      answer: (request, file) => store.answer(request, file, this.#accessOf(header, request)),
    })
      .finally(collectEagerly())
      .finally(() => store.close())
  }

  /** Returns the sender's right to the target, or to make one request. Throws `permission-denied`. */
  #accessOf(header: Header, request?: StoreRequest): Access {
    const { orders, isManager } = this.#options
    const { path, fromId, userId } = header
    if (isManager(fromId)) return { location: locationIn(header) }
    const granted = [...this.#grants]
      .filter((each) => each.path === path && each.userId === fromId)
      .map((each) => ({ ...each, location: locationIn(each) }))
    const ordered = orders()
      .directories.filter((each) => each.path === path && each.nodeIds.includes(fromId))
      .map(({ target, repositories }) => ({
        location: locationIn({ path, server: target && parseTarget(target).location }),
        repositories: repositories && (repositories[fromId] ?? []),
      }))
    const found = [...granted, ...ordered].find(
      (each) => request === undefined || covers(each, request),
    )
    if (found === undefined || userId !== undefined) throw refusalOf(header, request)
    return found
  }

  async #granting<T>(grant: Header, work: () => Promise<T>): Promise<T> {
    if (grant.isOfLostNode) {
      const store = openDirectStore({ location: locationIn(grant) }, '', this.#clock)
      const all = (grant.repositories ?? []).map((each) => putBackDeleted(store, each))
      await Promise.all(all).finally(() => store.close())
    }
    this.#grants.add(grant)
    return await work().finally(() => this.#grants.delete(grant))
  }

  #headerOf(target: BackupTarget): Header {
    const server = isServedStore(target) ? target.location : undefined
    return { path: servedPathOf(target), fromId: this.#options.ownId, server }
  }

  /** Opens a stream, and waits for the byte with which the other node accepts it. */
  async #open(
    { target, nodeId }: { target: BackupTarget; nodeId: NodeId },
    header: Header,
    signal: AbortSignal,
  ): Promise<MuxStream> {
    try {
      const stream = await this.#options.streams.open(nodeId, {
        kind: directoryKind,
        header,
        signal,
      })
      await stream.read()
      return stream
    } catch (cause) {
      if (!(cause instanceof CodedError) || signal.aborted) throw cause
      const text = `cannot reach the backup target through the node ${target.location.node}: ${cause.message}; check that both nodes are online and run this version of the agent`
      throw new CodedError('unavailable', text, { cause })
    }
  }
}

/** Any worker may list keys, which shows only that a repository exists (../backups/locate-repository.ts). */
function covers({ repositories }: Access, { type, repository, name }: StoreRequest): boolean {
  if (repositories === undefined || (type === 'list' && name === 'keys')) return true
  return repositories.includes(repository.replace(/^_volume_/, ''))
}

function locationIn({ path, server }: Pick<Header, 'path' | 'server'>): Access['location'] {
  return server ?? { type: 'directory', path }
}

function refusalOf({ fromId, path }: Header, request?: StoreRequest): CodedError {
  const part =
    request === undefined ? '' : ` for the repository ${JSON.stringify(request.repository)}`
  return new CodedError(
    'permission-denied',
    `node ${fromId} may not use the directory ${path}${part}`,
  )
}
