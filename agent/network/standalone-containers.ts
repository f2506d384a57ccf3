// Attaches this node's standalone containers to overlay networks, for `docker run --network` and
// `docker network connect`.
//
//   create or connect request on the agent's socket
//     1. the leader allocates an address (attachments.ts)
//     2. the network arrives with the next assignment and is created on this node
//     3. the request goes to the engine, with the helper network and the address filled in
//
// The agent stores nothing for these containers, because the engine keeps each container's address
// in its settings. The agent compares the engine's containers with this node's attachments, and
// releases every address that no container has. This works regardless of who removed the container
// and of whether the agent was running then.

import { derivedMac, plainAddress } from '../../core/base/address.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { AttachmentId, NetworkId, NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import {
  emptyOverlay,
  type OverlayEndpoint,
  type OverlayNetwork,
  type OverlayState,
} from '../../core/dispatch/overlay.ts'
import type { TaskEndpoint } from '../../core/object/task.ts'
import { Backoff } from '../../net/base/backoff.ts'
import type { Clock } from '../base/clock.ts'
import type { StandaloneContainer, StandaloneRuntime } from '../containers/executor.ts'
import {
  type ConnectedEndpoint,
  type ConnectRequest,
  type DisconnectRequest,
  readEndpointConfig,
} from '../containers/standalone-endpoint.ts'
import type { Attachments, AttachRequest } from './attachments.ts'
import type { OverlayKeeper } from './overlay-keeper.ts'

export interface StandaloneContainers {
  readonly setState: (state: OverlayState) => void
  /**
   * Allocates an address on a cluster network for a container that is about to be created. Returns
   * undefined if the network is not a cluster network. Throws the manager's error, or
   * `failed-precondition` if the network cannot be created on this node. No address stays allocated
   * after a failure.
   */
  readonly attach: (
    request: Omit<AttachRequest, 'containerId'>,
  ) => Promise<ConnectedEndpoint | undefined>
  /**
   * Connects an existing local container to an attachable network. Throws the same errors as
   * `attach`, or `not-found`.
   */
  readonly connect: (request: ConnectRequest) => Promise<void>
  /** Disconnects a container and releases its address. Throws `not-found` or `engine`. */
  readonly disconnect: (request: DisconnectRequest) => Promise<void>
  readonly close: () => Promise<void>
}

export interface StandaloneContainersOptions {
  readonly ownId: NodeId
  readonly attachments: Pick<Attachments, 'attach' | 'update' | 'detach'>
  readonly runtime: StandaloneRuntime
  readonly keeper: Pick<OverlayKeeper, 'ready' | 'started' | 'ended'>
  readonly clock: Clock
  readonly log: Log
}

/**
 * How long to wait, after the leader has responded, for this node to receive the network's state.
 */
const knownMsMax = 5_000
const pollMs = 20
const lookDelayMs = 50
const retryMs = 2_000
/** A comparison may send requests to a manager. */
const backoffLimits = { firstMs: 2_000, maxMs: 10_000 }
const missingMs = 500
const engineMsMax = 15_000

export function createStandaloneContainers(
  options: StandaloneContainersOptions,
): StandaloneContainers {
  return new Keeper(options).port()
}

/** An attachment on this node, as listed in the overlay state. */
interface LocalAttachment {
  readonly id: AttachmentId
  readonly networkId: NetworkId
  readonly endpoint: OverlayEndpoint
}

class Keeper {
  readonly #backoff: Backoff
  readonly #options: StandaloneContainersOptions
  readonly #closing = new AbortController()
  /**
   * The network attachments whose addresses have been allocated but do not yet appear in any
   * container's settings.
   */
  readonly #pending = new Set<AttachmentId>()
  /**
   * The attachments for whose containers this agent currently serves DNS. Each value holds the
   * container's process ID and networks.
   */
  readonly #served = new Map<string, string>()
  /**
   * The network attachments whose container was missing at the last check. Each value is the time
   * at which the container was first found missing.
   */
  readonly #missing = new Map<AttachmentId, number>()
  #state: OverlayState = emptyOverlay
  #own: readonly LocalAttachment[] = []
  #watching: Promise<void> | undefined
  #cancelRetry: (() => void) | undefined
  #cancelLook: (() => void) | undefined
  #looking: Promise<void> = Promise.resolve()

  constructor(options: StandaloneContainersOptions) {
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
  }

  port(): StandaloneContainers {
    return {
      setState: (state) => this.#setState(state),
      attach: (request) => this.#attachUnlessOwn(request),
      connect: (request) => this.#connect(request),
      disconnect: (request) => this.#disconnect(request),
      close: async () => {
        this.#closing.abort(new CodedError('unavailable', 'the agent is stopping'))
        this.#cancelLook?.()
        this.#cancelRetry?.()
        await Promise.allSettled([this.#looking, this.#watching])
      },
    }
  }

  #setState(state: OverlayState): void {
    this.#state = state
    const before = this.#own
    this.#own = ownAttachments(state, this.#options.ownId)
    if (this.#own.length === 0 && before.length === 0) return
    this.#watching ??= this.#watch()
    this.#scheduleCompare(lookDelayMs)
  }

  // Allocating addresses

  /**
   * Attaches a container to a cluster network. Returns undefined if the engine has a local network
   * with that name.
   */
  async #attachUnlessOwn(
    request: Omit<AttachRequest, 'containerId'>,
  ): Promise<ConnectedEndpoint | undefined> {
    const { runtime } = this.#options
    if (await runtime.hasOwnNetwork(request.network, this.#engineTimeoutSignal())) return undefined
    const random = Buffer.from(this.#options.clock.randomBytes(8)).toString('hex')
    try {
      return await this.#attach({ ...request, containerId: `pending-${random}` })
    } catch (error) {
      if (hasCode(error, 'not-found')) return undefined
      throw error
    }
  }

  async #attach(request: AttachRequest): Promise<ConnectedEndpoint> {
    const { attachments, runtime, keeper } = this.#options
    const { id, network, addresses: cidrs } = await attachments.attach(request)
    this.#pending.add(id)
    try {
      await this.#known(network)
      await keeper.ready([network.id], this.#engineTimeoutSignal())
      const side = await runtime.side(network.id, this.#engineTimeoutSignal())
      if (side === undefined) {
        const text = `network ${network.name} does not exist in this node's container engine`
        throw new CodedError('failed-precondition', text)
      }
      const addresses = cidrs.map(plainAddress)
      const settle = (container?: { readonly id: string }): Promise<void> =>
        this.#settle(id, container)
      return { ...side, addresses, mac: derivedMac(addresses), settle }
    } catch (error) {
      await this.#settle(id, undefined)
      throw error
    }
  }

  async #connect({ networkId, container, config }: ConnectRequest): Promise<void> {
    const { runtime } = this.#options
    const { id, name } = await runtime.find(container, this.#engineTimeoutSignal())
    const found = (await runtime.list(this.#engineTimeoutSignal())).find((each) => each.id === id)
    if (found?.endpoints.some((endpoint) => endpoint.networkId === networkId) === true) {
      const text = `endpoint with name ${name} already exists in network ${networkId}`
      if (found.pid !== 0) throw new CodedError('forbidden', text)
      // As in Docker, a container that is not running gets the new settings of the endpoint.
      await this.#disconnect({ networkId, container: id, isForced: false })
    }
    const endpoint = readEndpointConfig(config)
    const place = await this.#attach({ ...endpoint, network: networkId, containerId: id, name })
    try {
      await runtime.connect(id, { ...place, settings: config }, this.#engineTimeoutSignal())
    } catch (error) {
      await place.settle(undefined)
      throw error
    }
    await place.settle({ id })
  }

  async #disconnect({ networkId, container, isForced }: DisconnectRequest): Promise<void> {
    const { runtime } = this.#options
    const side = await runtime.side(networkId, this.#engineTimeoutSignal())
    if (side === undefined) {
      throw new CodedError('not-found', `container ${container} is not on network ${networkId}`)
    }
    const { id } = await runtime.find(container, this.#engineTimeoutSignal())
    const found = (await runtime.list(this.#engineTimeoutSignal())).find((each) => each.id === id)
    const held = (found?.endpoints ?? [])
      .filter((endpoint) => endpoint.networkId === networkId)
      .flatMap((endpoint) => this.#idOf(endpoint))
    await runtime.disconnect(
      container,
      { engineId: side.engineId, isForced },
      this.#engineTimeoutSignal(),
    )
    // The address is released immediately, because tools give it to a replacement of the container.
    for (const attachment of held) await this.#settle(attachment, undefined)
    this.#scheduleCompare(lookDelayMs)
  }

  /**
   * Waits until this node has received the network's configuration. The configuration arrives with
   * the node's assignments, after the leader has responded to the attach request.
   */
  async #known({ id, name }: OverlayNetwork): Promise<void> {
    const { clock } = this.#options
    const deadlineMs = clock.steadyMs() + knownMsMax
    while (!this.#state.networks.has(id)) {
      if (clock.steadyMs() > deadlineMs) {
        const text = `network ${name} did not reach this node within ${knownMsMax} ms; check that "agent node ls" shows the node as Ready`
        throw new CodedError('timeout', text)
      }
      await clock.sleep(pollMs, this.#closing.signal)
    }
  }

  async #settle(id: AttachmentId, container: { readonly id: string } | undefined): Promise<void> {
    const { attachments, log } = this.#options
    try {
      if (container === undefined) await attachments.detach(id)
      else await attachments.update({ id, containerId: container.id })
    } catch (error) {
      // The failure is only logged, because a later comparison with the engine's containers
      // corrects the attachment.
      log('warn', 'attachment.not-told', { attachment: id, error: reasonOf(error) })
    }
    this.#pending.delete(id)
    this.#scheduleCompare(lookDelayMs)
  }

  // Comparing attachments with the engine's containers

  async #watch(): Promise<void> {
    const { runtime, clock, log } = this.#options
    const { signal } = this.#closing
    while (!signal.aborted) {
      try {
        for await (const _change of runtime.changes(signal)) this.#scheduleCompare(lookDelayMs)
      } catch (error) {
        if (signal.aborted) return
        log('debug', 'attachment.no-events', { error: reasonOf(error) })
      }
      await clock.sleep(retryMs, signal).catch(() => undefined)
    }
  }

  #scheduleCompare(waitMs: number): void {
    if (this.#closing.signal.aborted) return
    this.#cancelLook ??= this.#options.clock.after(waitMs, () => {
      this.#cancelLook = undefined
      this.#looking = this.#looking.then(() => this.#compare())
    })
  }

  async #compare(): Promise<void> {
    const { runtime, log } = this.#options
    const own = this.#own
    if (own.length === 0 && this.#served.size === 0) return
    try {
      const found = await runtime.list(this.#engineTimeoutSignal())
      this.#serve(found)
      for (const attachment of own) await this.#follow(attachment, found)
      this.#backoff.reset()
    } catch (error) {
      if (this.#closing.signal.aborted) return
      log('warn', 'attachment.not-compared', { error: reasonOf(error) })
      this.#cancelRetry?.()
      this.#cancelRetry = this.#options.clock.after(this.#backoff.nextMs(), () =>
        this.#scheduleCompare(0),
      )
    }
  }

  /**
   * Starts serving DNS and virtual IPs for the running containers, and stops serving them for all
   * other containers.
   */
  #serve(found: readonly StandaloneContainer[]): void {
    const { keeper } = this.#options
    const running = new Map<string, string>()
    for (const { pid, endpoints, resolvers } of found) {
      const [id] = endpoints.flatMap((endpoint) => this.#idOf(endpoint))
      if (pid === 0 || id === undefined) continue
      const networks = endpoints.map(({ networkId }) => networkId)
      const key = [pid, ...networks].join()
      running.set(id, key)
      if (this.#served.get(id) !== key) keeper.started({ id, pid, networks, resolvers })
    }
    for (const id of this.#served.keys()) if (!running.has(id)) keeper.ended(id)
    this.#served.clear()
    for (const [id, key] of running) this.#served.set(id, key)
  }

  /** Returns the ID of the attachment that matches an endpoint, if there is one. */
  #idOf({ networkId, addresses }: TaskEndpoint): readonly AttachmentId[] {
    return this.#own
      .filter((own) => own.networkId === networkId)
      .filter(({ endpoint }) => addresses.some((each) => endpoint.addresses.includes(each)))
      .map(({ id }) => id)
  }

  async #follow(
    { id, networkId, endpoint }: LocalAttachment,
    found: readonly StandaloneContainer[],
  ): Promise<void> {
    if (this.#pending.has(id)) return
    const { attachments, log } = this.#options
    const isHere = (each: StandaloneContainer): boolean =>
      each.endpoints.some(
        (place) =>
          place.networkId === networkId &&
          place.addresses.some((address) => endpoint.addresses.includes(address)),
      )
    const container = found.find(isHere)
    if (container === undefined) {
      if (!this.#isMissingLong(id)) return
      log('info', 'attachment.ended', { attachment: id, address: endpoint.addresses.join(' ') })
      await attachments.detach(id)
      return
    }
    this.#missing.delete(id)
    const place = container.endpoints.find((each) => each.networkId === networkId)
    const mac = place?.mac === '' ? undefined : place?.mac
    const isMacNews = mac !== undefined && mac !== endpoint.mac
    const isNameNews = container.name !== '' && !endpoint.names.includes(container.name)
    if (!isMacNews && !isNameNews) return
    await attachments.update({
      id,
      containerId: container.id,
      name: container.name,
      ...(isMacNews ? { mac } : {}),
    })
  }

  /**
   * Reports whether the attachment has had no container for a while. A single check is not enough,
   * because a container can appear to be missing between two steps of an engine operation.
   */
  #isMissingLong(id: AttachmentId): boolean {
    const nowMs = this.#options.clock.steadyMs()
    const sinceMs = this.#missing.get(id) ?? nowMs
    this.#missing.set(id, sinceMs)
    if (nowMs - sinceMs >= missingMs) return this.#missing.delete(id)
    this.#scheduleCompare(missingMs)
    return false
  }

  #engineTimeoutSignal(): AbortSignal {
    return AbortSignal.any([this.#closing.signal, AbortSignal.timeout(engineMsMax)])
  }
}

/** Returns the attachments of this node's standalone containers. */
function ownAttachments(state: OverlayState, ownId: NodeId): readonly LocalAttachment[] {
  return [...state.networks].flatMap(([networkId, { endpoints }]) =>
    [...endpoints.values()]
      .filter(({ nodeId, serviceId, orphanOf }) => nodeId === ownId && !(serviceId ?? orphanOf))
      .map((endpoint) => ({ id: endpoint.id as AttachmentId, networkId, endpoint })),
  )
}
