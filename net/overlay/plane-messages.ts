// Defines the messages between the main thread and the data plane thread. They are sent by
// structured cloning, so they must be plain data.

import type { Log } from '../../core/base/log-record.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import type { PlaneEndpoints, PlaneNetwork, PlaneStats } from './plane.ts'
import type { SessionKeys } from './session.ts'

/** The route on which a handshake message arrived. The response is sent over the same route. */
export type HandshakeRoute =
  | { readonly type: 'udp'; readonly host: string; readonly port: number }
  | { readonly type: 'tcp'; readonly link: number; readonly host?: string }
  | { readonly type: 'relay'; readonly via: string; readonly tag: number }

/** A node and the tag that identifies it on the wire. */
export interface TaggedNode extends OverlayNode {
  readonly tag: number
}

export interface WorkerSettings {
  readonly ownId: string
  readonly host: string | undefined
  readonly port: number
  /** Keys are renewed after this time. */
  readonly rekeyMs: number
  /** An eventfd that becomes readable when commands are waiting. */
  readonly wakeFd: number
}

/** A command from the main thread to the data plane thread. */
export type PlaneCommand =
  | { readonly type: 'network'; readonly network: PlaneNetwork }
  | { readonly type: 'network-removed'; readonly vni: number }
  | { readonly type: 'endpoints'; readonly vni: number; readonly change: PlaneEndpoints }
  | { readonly type: 'nodes'; readonly nodes: readonly TaggedNode[]; readonly isRelay: boolean }
  | {
      readonly type: 'session'
      readonly peer: string
      readonly keys: SessionKeys
      readonly route?: HandshakeRoute
    }
  /** Sends a handshake message. Without a route, it is sent over all paths to the peer. */
  | {
      readonly type: 'handshake'
      readonly peer: string
      readonly bytes: Uint8Array
      readonly route?: HandshakeRoute
    }
  | { readonly type: 'adopt'; readonly fd: number; readonly head: Uint8Array }
  | { readonly type: 'stats'; readonly number: number }
  | { readonly type: 'close' }

/** A report from the data plane thread to the main thread. */
export type PlaneReport =
  | { readonly type: 'opened'; readonly port: number }
  | { readonly type: 'failed'; readonly code: string; readonly message: string }
  | { readonly type: 'handshake'; readonly bytes: Uint8Array; readonly route: HandshakeRoute }
  /** Requests a handshake, because the session with this peer is missing or due for renewal. */
  | { readonly type: 'handshake-wanted'; readonly peer: string }
  /** A peer on one of this node's networks has stopped responding on all paths, or responds again. */
  | { readonly type: 'silence'; readonly peer: string; readonly isSilent: boolean }
  | { readonly type: 'stats'; readonly number: number; readonly stats: PlaneStats }
  | { readonly type: 'log'; readonly record: Parameters<Log> }
  | { readonly type: 'closed' }
