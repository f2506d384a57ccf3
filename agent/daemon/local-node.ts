// Tracks whether this machine is a cluster node, and implements init, join, restore, recover and
// leave.
//
//   no node --init, join, restore--> node --leave--> no node
//                                     | the agent restarts and cannot read a key file
//                                     v
//                               failed node --leave --force--> no node
//
// Only one transition runs at a time. The API is available in all three states (control-api.ts).
// Without a node, a deferred join may be repeated in the background (deferred-join.ts). It is
// cancelled by leave, and as soon as there is a node.

import { contain } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { DeferredJoin, Reconnect } from '../../core/spec/cluster-json.ts'
import type { Applied } from '../../core/store/change.ts'
import type { JoinCall, RecoverCall, RestoreCall } from '../api/backend.ts'
import { formatHostPort, splitHostPort } from '../base/addresses.ts'
import { asStartup } from '../base/startup-files.ts'
import type { AddressNotes } from '../keys/address-notes.ts'
import { discardUnreadableState } from '../keys/identity.ts'
import { restoreBackup } from '../node/backup.ts'
import { createCluster } from '../node/create-cluster.ts'
import { type JoiningNode, joinCluster, makeJoiningNode } from '../node/join-cluster.ts'
import type { ClusterNode } from '../node/node.ts'
import type { NodeOptions } from '../node/node-options.ts'
import { addressesOf } from '../node/own-addresses.ts'
import { readmitNode } from '../node/readmit-node.ts'
import type { InitRequest, Reconnection, RecoveryPlan } from '../node/requests.ts'
import { resumeNode } from '../node/resume-node.ts'
import { swarmTexts } from '../node/swarm-texts.ts'
import { isUnreadable } from '../storage/damage.ts'
import { parseUnlockKey } from '../storage/keystore.ts'
import type { JoinRetries } from './deferred-join.ts'
import { hasDeferredJoin, removeDeferredJoin, saveDeferredJoin } from './deferred-join-file.ts'
import { type OwnAddresses, type OwnAddressFlags, ownAddresses } from './local-address.ts'

/** How long init and join wait for the new node to become ready. A join then fails without a session. */
const readyMsMax = 15_000

export class LocalNode {
  readonly #options: NodeOptions
  readonly #watchers = new Set<(applied: readonly Applied[]) => void>()
  #node: ClusterNode | undefined
  #failure: string | undefined
  /**
   * Every attempt to join uses the same node ID and keys, so that the managers do not register this
   * machine several times.
   */
  #joiningNode: JoiningNode | undefined
  #isChanging = false
  #retries: JoinRetries | undefined
  /** The running attempt of a deferred join. The promise never rejects. */
  #attempt: Promise<unknown> | undefined

  constructor(options: Omit<NodeOptions, 'onApplied'>) {
    const onApplied = (applied: readonly Applied[]): void => {
      for (const watcher of this.#watchers) {
        contain(options.bugs, 'the event streams of the API', () => watcher(applied))
      }
    }
    this.#options = { ...options, onApplied }
  }

  /** The node, or undefined if this machine is not in a cluster or its node could not be opened. */
  get node(): ClusterNode | undefined {
    return this.#node
  }

  /** The reason why the node could not be opened, together with the remedy. */
  get failure(): string | undefined {
    return this.#failure
  }

  /** Present while a deferred join is pending. `reason` is empty until an attempt has failed. */
  get deferredJoin(): { readonly reason: string } | undefined {
    return this.#retries && { reason: this.#retries.reason() }
  }

  /**
   * Returns the node. Throws `not-in-swarm` outside a cluster, or `not-a-manager` if the node could not
   * be opened.
   */
  member(): ClusterNode {
    if (this.#node !== undefined) return this.#node
    if (this.#failure !== undefined) throw new CodedError('not-a-manager', this.#failure)
    throw new CodedError('not-in-swarm', swarmTexts.notManager)
  }

  /**
   * Calls the listener with each committed batch of changes. The subscription stays active if this
   * machine leaves a cluster and joins again. Returns a function that unsubscribes.
   */
  watch(listener: (applied: readonly Applied[]) => void): () => void {
    this.#watchers.add(listener)
    return () => this.#watchers.delete(listener)
  }

  /**
   * Opens the node that is stored in the state directory. If the stored state is unreadable, this
   * method reports the problem and does not throw. Without a node, a deferred join continues.
   */
  async resume(): Promise<void> {
    const { stateDirectory, damages } = this.#options
    try {
      this.#node = await resumeNode(this.#options)
    } catch (error) {
      if (!isUnreadable(error)) throw error
      const remedy =
        'restore the file from a backup of the state directory and restart the agent; if there is no backup, run "agent leave --force" here, which erases the cluster state on this node (on the only manager, all services, secrets and configs are lost), and join again'
      damages.report({ path: stateDirectory, reason: reasonOf(error), remedy, isOfRole: true })
      this.#failure = `${reasonOf(error)}; ${remedy}`
    }
    if (this.#node !== undefined) await this.#cancelDeferredJoin()
    else if (this.#failure === undefined && (await hasDeferredJoin(stateDirectory)))
      await this.#retryJoin()
  }

  /** Handles a machine shutdown. See ClusterNode.shutDown. */
  async shutDown(signal: AbortSignal): Promise<void> {
    this.#retries?.close()
    await this.#node?.shutDown(signal)
  }

  async close(): Promise<void> {
    this.#retries?.close()
    if (this.#node === undefined) await this.#attempt
    await this.#node?.close()
  }

  async init(request: InitRequest): Promise<NodeId> {
    if (request.forceNewCluster) return this.#recoverByInit(request)
    return this.#change(async () => {
      this.#checkFree()
      const addresses = this.#newAddresses(request)
      const node = await createCluster(this.#options, { ...request, ...addresses })
      return await this.#adopt(node)
    })
  }

  /**
   * Implements `init --force-new-cluster`, which recovers an existing cluster, or creates a cluster
   * if there is none.
   */
  async #recoverByInit(request: InitRequest): Promise<NodeId> {
    const node = this.#node
    if (node === undefined) return this.init({ ...request, forceNewCluster: false })
    await this.recover({
      isDryRun: false,
      isForced: false,
      ...(request.advertiseAddress ? { advertiseAddress: request.advertiseAddress } : {}),
    })
    return node.identity.nodeId
  }

  async recover({ advertiseAddress, isDryRun, isForced }: RecoverCall): Promise<RecoveryPlan> {
    return this.#change(async () => {
      const address = advertiseAddress ? this.#addresses({ advertiseAddress }) : undefined
      return this.member().recover({
        isDryRun,
        isForced,
        ...(address === undefined ? {} : { managerAddress: formatHostPort(address.advertise) }),
      })
    })
  }

  async reconnect(request: Reconnect): Promise<Reconnection> {
    if (this.#node === undefined && this.#failure === undefined) {
      const text = 'this node is not part of a cluster; run "agent join TOKEN" to join one'
      throw new CodedError('not-in-swarm', text)
    }
    return this.#change(() => this.member().reconnect(request))
  }

  async restore(request: RestoreCall): Promise<NodeId> {
    return this.#change(async () => {
      this.#checkFree()
      const { stateDirectory, clock } = this.#options
      const addresses = this.#newAddresses(request)
      const { nodeId, unlockKey } = await restoreBackup(
        stateDirectory,
        {
          bytes: request.bytes,
          key: parseUnlockKey(request.unlockKey),
          addresses,
          isForced: request.isForced,
        },
        clock,
      )
      await this.resume()
      if (unlockKey !== undefined) await this.member().unlock(unlockKey)
      await this.member().ready(readyMsMax)
      this.member().callLostNodes()
      return nodeId
    })
  }

  async join(request: JoinCall): Promise<readonly string[]> {
    if (request.isReadmission === true) return this.#change(() => this.#readmit(request))
    return this.#change(async () => {
      this.#checkFree()
      const addresses = this.#newAddresses(request)
      const isAddressDefault =
        !request.advertiseAddress && splitHostPort(this.#options.configured.advertise).host === ''
      this.#joiningNode ??= makeJoiningNode(this.#options.clock)
      const { node, warnings } = await joinCluster(
        this.#options,
        { ...request, ...addresses, isAddressDefault },
        this.#joiningNode,
      )
      this.#joiningNode = undefined
      await this.#adopt(node)
      await checkConnected(node)
      return warnings
    })
  }

  /** Stores the request in place of an earlier one, and keeps trying to join in the background. */
  async deferJoin(request: DeferredJoin): Promise<void> {
    await (await import('./deferred-join.ts')).checkDeferredJoin(request)
    await this.#change(async () => {
      this.#checkFree()
      await saveDeferredJoin(this.#options.stateDirectory, request)
      await this.#retryJoin()
    })
  }

  async #retryJoin(): Promise<void> {
    const { retryJoin } = await import('./deferred-join.ts')
    const { stateDirectory, clock, log } = this.#options
    const join = (request: JoinCall): Promise<readonly string[]> => {
      const joined = this.join(request)
      this.#attempt = Promise.allSettled([joined]).then(() => {
        this.#attempt = undefined
      })
      return joined
    }
    this.#retries?.close()
    this.#retries = retryJoin({ stateDirectory, clock, log, join })
  }

  /** Reports whether a deferred join was pending. */
  async #cancelDeferredJoin(): Promise<boolean> {
    const wasRetrying = this.#retries !== undefined
    this.#retries?.close()
    this.#retries = undefined
    return (await removeDeferredJoin(this.#options.stateDirectory)) || wasRetrying
  }

  async leave({ force }: { readonly force: boolean }): Promise<void> {
    const wasDeferred = this.#retries !== undefined
    await this.#change(async () => {
      const { stateDirectory, damages } = this.#options
      if (wasDeferred && this.#node !== undefined) {
        // The caller has not checked whether this node, which may be a manager, can safely leave.
        const text =
          'the deferred join has just succeeded: run "agent leave" again to leave the cluster'
        throw new CodedError('conflict', text)
      }
      const isCancelled = await this.#cancelDeferredJoin()
      if (isCancelled && this.#node === undefined && this.#failure === undefined) {
        return this.#options.log('info', 'join.deferred-cancelled')
      }
      if (this.#node !== undefined) await this.#node.leave()
      else if (this.#failure === undefined) {
        throw new CodedError('not-in-swarm', swarmTexts.notPart)
      } else {
        // Require --force, because this node may be the cluster's only manager. The agent cannot
        // check whether it is, because the node's state is unreadable.
        if (!force) throw new CodedError('unavailable', this.#failure)
        await discardUnreadableState(stateDirectory, damages)
      }
      this.#node = undefined
      this.#failure = undefined
      this.#options.log('info', 'cluster.left')
    })
  }

  async unlock(key: string): Promise<void> {
    const node = this.#node
    if (node === undefined) throw new CodedError('not-in-swarm', swarmTexts.notManager)
    if (!node.isLocked) throw new CodedError('conflict', 'swarm is not locked')
    await this.#change(() => node.unlock(parseUnlockKey(key)))
  }

  async #readmit(request: JoinCall): Promise<readonly string[]> {
    if (this.#node === undefined && this.#failure === undefined) {
      const text = 'this node is not part of a cluster: run the command without --readmit'
      throw new CodedError('not-in-swarm', text)
    }
    const node = this.member()
    const reopen = async (whileClosed: () => Promise<void>): Promise<void> => {
      await node.close()
      try {
        await whileClosed()
      } finally {
        this.#node = undefined
        await asStartup(() => this.resume())
      }
    }
    const warnings = await readmitNode(this.#options, request, { node, reopen })
    await this.member().ready(readyMsMax)
    await checkConnected(this.member())
    return warnings
  }

  async #adopt(node: ClusterNode): Promise<NodeId> {
    this.#node = node
    await this.#cancelDeferredJoin()
    await node.ready(readyMsMax)
    return node.identity.nodeId
  }

  /**
   * Throws `unavailable` if this machine is already in a cluster, even if the stored node state
   * could not be opened.
   */
  #checkFree(): void {
    if (this.#failure !== undefined) throw new CodedError('unavailable', this.#failure)
    if (this.#node !== undefined) throw new CodedError('unavailable', swarmTexts.isPart)
  }

  async #change<T>(run: () => Promise<T>): Promise<T> {
    // A user's request waits for an attempt in the background instead of failing.
    if (this.#attempt !== undefined) await this.#attempt
    if (this.#isChanging) {
      throw new CodedError(
        'conflict',
        'another init, join, leave or similar operation is in progress on this node',
      )
    }
    this.#isChanging = true
    try {
      return await (this.#node === undefined ? asStartup(run) : run())
    } finally {
      this.#isChanging = false
    }
  }

  /**
   * Returns the addresses of a new identity. A node follows only a default address that differs from
   * `configured`, so that is read first. At boot, the machine can get its address between the two reads,
   * and in the other order the node would advertise 127.0.0.1 forever.
   */
  #newAddresses(
    request: OwnAddressFlags,
  ): ReturnType<typeof identityOf> & { readonly configured: ReturnType<typeof addressesOf> } {
    const configured = addressesOf(this.#options)
    return { configured, ...identityOf(this.#addresses(request)) }
  }

  /** Resolves the addresses of a request, with the daemon's flags as defaults. */
  #addresses(request: OwnAddressFlags): OwnAddresses {
    return ownAddresses(request, this.#options.configured)
  }
}

/** Throws `unavailable` if a node that the cluster has admitted has no session after a second wait. */
async function checkConnected(node: ClusterNode): Promise<void> {
  if (node.disconnection !== undefined) await node.ready(readyMsMax)
  const reason = node.disconnection
  if (reason === undefined) return
  const text = `the cluster has admitted this node, but the node is not connected after ${(2 * readyMsMax) / 1_000} s: ${reason}; it keeps trying in the background, so do not join again, and check it with "agent status"`
  throw new CodedError('unavailable', text)
}

/** Converts addresses to the form in which a node's identity file stores them. */
function identityOf({ listenOn, advertise, dataPath, interfaces }: OwnAddresses): {
  readonly addressNotes: AddressNotes
  readonly listenOn: string
  readonly address: string
  readonly managerAddress: string
  readonly dataPathAddress?: string
} {
  return {
    listenOn,
    address: advertise.host,
    managerAddress: formatHostPort(advertise),
    addressNotes: interfaces,
    ...defined({ dataPathAddress: dataPath }),
  }
}
