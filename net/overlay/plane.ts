// Defines the data plane's interface to the rest of the agent. data-plane.ts implements it.
//
// The data plane carries the frames of all overlay networks on this node. Each network has a TAP
// device, each other node is a peer, and a forwarding table maps MAC addresses to peers. Frames for
// unknown addresses are dropped.

import type { NetworkId, NodeId } from '../../core/base/id.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'

/** The settings of one overlay network. */
export interface PlaneNetwork {
  readonly id: NetworkId
  readonly vni: number
  /**
   * A non-blocking TAP device with vnet headers. The data plane reads from it and eventually closes
   * it.
   */
  readonly tap: { readonly fd: number; readonly name: string }
  /** The MTU of the containers' interfaces. */
  readonly mtu: number
  /**
   * Addresses that are local to each node, such as gateways. Traffic for them is never forwarded.
   */
  readonly guarded: readonly string[]
}

/**
 * A container's interface on an overlay network. It has a MAC address, the node that hosts it, and
 * the IP addresses that it is allowed to use.
 */
export interface PlaneEndpoint {
  readonly mac: string
  readonly addresses: readonly string[]
  readonly nodeId: NodeId
}

/** A change to one network's endpoints. If `isComplete` is true, it replaces all endpoints. */
export interface PlaneEndpoints {
  /** The endpoints to add or replace. */
  readonly set: readonly PlaneEndpoint[]
  /** The MAC addresses to remove. */
  readonly removed: readonly string[]
  readonly isComplete: boolean
}

export type PathKind = 'udp' | 'tcp' | 'relay'

/** Traffic counters. A packet here is one frame from a TAP device, which can be up to 64 KB. */
export interface Counters {
  readonly sentPackets: number
  readonly sentBytes: number
  readonly receivedPackets: number
  readonly receivedBytes: number
  /** The number of dropped frames for each reason. */
  readonly dropped: Readonly<Record<string, number>>
}

export interface PeerStats extends Counters {
  readonly id: NodeId
  /** The current kind of path, or undefined if no path works. */
  readonly path: PathKind | undefined
  /** The remote address, such as "10.99.0.12:2377", or the node ID of the relay. */
  readonly address: string | undefined
  readonly cipher: 'aes-256-gcm' | 'chacha20-poly1305' | undefined
  readonly rttMs: number | undefined
  /** The fraction of recently sent packets that were lost, from 0 to 1. */
  readonly loss: number
  /** The size of the largest IP packet that is known to reach the peer. */
  readonly pathMtu: number
  /**
   * Whether bulk transfers to this peer use a separate TCP connection while other traffic uses UDP.
   */
  readonly hasBulkPath: boolean
  /** The number of completed handshakes with the peer. */
  readonly handshakes: number
}

export interface PlaneStats {
  readonly peers: readonly PeerStats[]
  readonly networks: readonly (Counters & { readonly vni: number })[]
  /**
   * The number of datagrams from unknown peers that were dropped, grouped by the reason for the
   * drop.
   */
  readonly dropped: Readonly<Record<string, number>>
}

/** The main thread's handle to the data plane. Calls take effect asynchronously and in order. */
export interface DataPlane {
  /** The listening port. If port 0 was requested, this is the assigned port. */
  readonly port: number
  readonly addNetwork: (network: PlaneNetwork) => void
  /** Removes a network and closes its TAP device. An unknown VNI is ignored. */
  readonly removeNetwork: (vni: number) => void
  readonly setEndpoints: (vni: number, change: PlaneEndpoints) => void
  /**
   * Replaces the list of nodes, which includes this node. A node that is no longer listed is
   * disconnected immediately.
   */
  readonly setNodes: (nodes: readonly OverlayNode[]) => void
  /**
   * Takes ownership of a TCP connection that was accepted on the cluster port and starts with
   * `tcpGreeting` (see adopt-stream.ts). `head` holds the bytes that were already read, including
   * the greeting.
   */
  readonly adoptTcp: (fd: number, head: Uint8Array) => void
  /**
   * Sets the function that is called when a node on one of this node's networks stops responding on
   * all paths, and again when that node responds or leaves those networks. A node whose path is
   * closed for lack of traffic is not silent.
   */
  readonly watchSilence: (listener: SilenceListener) => void
  readonly stats: () => Promise<PlaneStats>
  readonly close: () => Promise<void>
}

export type SilenceListener = (nodeId: NodeId, isSilent: boolean) => void
