// Connects a node to the HTTPS path (`--node-domain`), and loads its parts only when they are needed.
//
// A worker dials the domain when the cluster port does not respond (net/cluster/dialer.ts). It remembers
// the domain that it uses even after the managers have given it up, so that a mistake can be undone from there.

import type { Socket } from 'node:net'
import { parseNodeAddress } from '../../core/base/address.ts'
import { equal } from '../../core/base/equal.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { hourMs } from '../../core/base/time.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import { joinPort } from '../../net/secure/join-token.ts'
import { field, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { formatViaProxy } from '../base/error-texts.ts'
import type { AddressNotes } from '../keys/address-notes.ts'
import type { Trust } from '../keys/trust.ts'
import { parseProxy } from '../outbound/proxy-rules.ts'
import type { NodeStreams } from '../peers/node-streams.ts'
import { asDuplex } from '../peers/stream-duplex.ts'
import { httpsAddress, httpsKinds } from './https-address.ts'
import type { ManagerSearch } from './manager-search.ts'

export interface HttpsPathOptions {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'managers'>
  readonly peers: Pick<Peers, 'adopt' | 'openStream' | 'redial'>
  readonly search: () => Pick<ManagerSearch, 'visit'>
  readonly streams: () => Pick<NodeStreams, 'open'>
  readonly saved: AddressNotes | undefined
  readonly adoptOverlay: (socket: Socket) => void
  /** Called when a getter or `locate` may give another result. */
  readonly onChange: () => void
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
  readonly signal: AbortSignal
}

const readHost = field('header', 'host', text(64))

export class HttpsPath {
  readonly handlers: { readonly streams: Readonly<Record<string, StreamHandler>> }
  readonly #options: HttpsPathOptions
  /** The loopback ports of overlay-bridges.ts. A bridge that is being opened has none. */
  readonly #bridges = new Map<NodeId, number | undefined>()
  #domains: readonly string[]
  #proxy: string | undefined
  /** The domain through which the last connection to a manager was made. */
  #used: string | undefined
  #cancelProbe: (() => void) | undefined

  constructor(options: HttpsPathOptions) {
    const { peers, adoptOverlay, saved, signal } = options
    this.#options = options
    this.#domains = saved?.domains ?? []
    this.#proxy = saved?.proxy
    signal.addEventListener('abort', () => this.#cancelProbe?.())
    const forward: StreamHandler['handle'] = async (_peer, stream) =>
      peers.adopt(asDuplex(stream, new Uint8Array(0)), readHost(stream.header))
    const bridge: StreamHandler['handle'] = async (_peer, stream) =>
      (await import('./overlay-bridges.ts')).serveBridge(stream, adoptOverlay)
    this.handlers = {
      streams: {
        [httpsKinds.forward]: { from: ['manager'], handle: forward },
        [httpsKinds.overlay]: { from: ['worker'], handle: bridge },
      },
    }
  }

  get isUsed(): boolean {
    return this.#used !== undefined
  }

  /** Returns the notes with what this node must remember across a restart. */
  addTo({ domains: _domains, proxy: _proxy, ...notes }: AddressNotes): AddressNotes {
    const [domains, proxy] = [this.#domains, this.#proxy]
    return { ...notes, ...(domains.length > 0 && { domains }), ...(proxy && { proxy }) }
  }

  get proxy(): string | undefined {
    return this.#proxy
  }

  /** The addresses with a tunnel. A manager has none. */
  get tunnels(): readonly Address[] {
    const { ownId, trust } = this.#options
    if (this.#domains.length === 0 || trust.managers().some(({ id }) => id === ownId)) return []
    return this.#domains.map((domain) => httpsAddress(domain, this.#proxy))
  }

  /** Describes the tunnels for a user, without the proxy's password. */
  get routes(): readonly string[] {
    const proxy = parseProxy(this.#proxy ?? '')
    const by = formatViaProxy(proxy)
    return this.tunnels.map(({ host }) => `https://${host}${by}`)
  }

  /** The cluster port at the domains, which a search for the managers tries. */
  get contacts(): readonly Address[] {
    const port = this.#managerAddresses()[0]?.port ?? joinPort
    return this.#domains.map((host) => ({ host, port }))
  }

  /** Takes the managers' announcement, which is empty if they have no domain. */
  announce(domain: string): void {
    const domains = [...new Set([domain || [], this.#used ?? []].flat())]
    if (equal(domains, this.#domains)) return
    this.#domains = domains
    this.#options.onChange()
  }

  setProxy(proxy: string): void {
    this.#proxy = proxy || undefined
    this.#options.onChange()
  }

  /** Records that a manager has authenticated at an address with a tunnel. */
  noteFound({ host }: Address): void {
    if (this.#domains.includes(host)) return
    this.#domains = [host, ...this.#domains.slice(0, 1)]
    this.#options.onChange()
  }

  /** Records a connection to a manager. */
  noteDialed({ host, tunnel }: Address): void {
    const used = tunnel && host
    if (used === this.#used) return
    this.#used = used
    this.#options.log('info', used ? 'https-path.used' : 'https-path.left', { host })
    this.#cancelProbe?.()
    if (used) this.#probeLater()
    this.#options.onChange()
  }

  /** Leads the overlay's connection to a manager through a bridge, once that is open. */
  locate(node: OverlayNode): OverlayNode {
    if (!this.#bridges.has(node.id)) void this.#openBridge(node.id)
    const port = this.#bridges.get(node.id)
    return port === undefined ? node : { ...node, addresses: ['127.0.0.1'], port, tcpPort: port }
  }

  /** Serves a client of the domain on a manager. */
  async serve(stream: MuxStream): Promise<void> {
    const { serveHttpsClient } = await import('./https-gate.ts')
    await serveHttpsClient({ ...this.#options, streams: this.#options.streams() }, stream)
  }

  async #openBridge(managerId: NodeId): Promise<void> {
    this.#bridges.set(managerId, undefined)
    try {
      const { openBridge } = await import('./overlay-bridges.ts')
      this.#bridges.set(managerId, await openBridge(managerId, this.#options))
      this.#options.onChange()
    } catch (error) {
      this.#bridges.delete(managerId)
      this.#options.log('warn', 'overlay.bridge-failed', { reason: reasonOf(error) })
    }
  }

  /** The cluster port is faster, so the node returns to it when a firewall has opened it. */
  #probeLater(): void {
    const { peers, search, clock, signal } = this.#options
    if (signal.aborted) return
    this.#cancelProbe = clock.after(hourMs, () => {
      this.#probeLater()
      const addresses = [...this.#managerAddresses(), ...this.contacts]
      Promise.any(addresses.map((address) => search().visit(address))).then(
        () => peers.redial(),
        () => undefined,
      )
    })
  }

  #managerAddresses(): readonly Address[] {
    const managers = this.#options.trust.managers()
    return managers.flatMap(({ managerAddress = '' }) => parseNodeAddress(managerAddress) ?? [])
  }
}
