// A session holds the sending key and the receiving key from one handshake with a peer. It encrypts
// each message (called a group) with a unique counter, and tracks received counters to detect
// replays.

import { type CipherName, Opener, Sealer } from '../native/aead.ts'
import type { Memory } from '../native/memory.ts'
import { ReplayWindow } from './replay-window.ts'
import {
  type DatagramHeader,
  datagramType,
  groupTagBytes,
  writeHeader,
  writeNonce,
} from './wire.ts'

export interface SessionKeys {
  /** The index that this node assigned to the session. The peer includes it in every datagram. */
  readonly localIndex: number
  readonly remoteIndex: number
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  readonly cipher: CipherName
  readonly isInitiator: boolean
}

/**
 * Messages sent over TCP use a separate range of counters that starts at this value. They can
 * arrive long after newer UDP datagrams, so a shared replay window would reject them as too old.
 */
const linkCounter = 2 ** 48

/** GCM is safe for 2^32 messages per key. Keys are renewed long before this limit. */
const groupsMax = 2 ** 32

/** Keys older than this are never used, even if rekeying fails. */
export const keyMsMax = 600_000

export class OverlaySession {
  readonly localIndex: number
  readonly cipher: CipherName
  readonly isInitiator: boolean
  readonly createdMs: number
  readonly #window = new ReplayWindow()
  readonly #linkWindow = new ReplayWindow()
  /**
   * Whether the peer is known to have the session keys. The responder does not use these keys until
   * the initiator has used them.
   */
  isConfirmed: boolean
  sentBytes = 0
  #counter = 0
  #linkCounter = linkCounter
  readonly #remoteIndex: number
  readonly #memory: Memory
  readonly #nonceWords: Int32Array
  readonly #nonce: number
  readonly #sealer: Sealer
  readonly #opener: Opener

  /** `nonceAt` is the offset of a 12-byte scratch area that all sessions share. */
  constructor(
    keys: SessionKeys,
    where: { readonly memory: Memory; readonly nonceAt: number; readonly nowMs: number },
  ) {
    this.localIndex = keys.localIndex
    this.#remoteIndex = keys.remoteIndex
    this.cipher = keys.cipher
    this.isInitiator = keys.isInitiator
    this.isConfirmed = keys.isInitiator
    this.createdMs = where.nowMs
    this.#memory = where.memory
    this.#nonceWords = new Int32Array(where.memory.bytes.buffer, where.nonceAt, 3)
    this.#nonce = where.memory.locate(where.nonceAt)
    this.#sealer = new Sealer(keys.cipher, keys.sendKey)
    this.#opener = new Opener(keys.cipher, keys.receiveKey)
  }

  /** The number of messages (groups) encrypted so far. */
  get count(): number {
    return this.#counter + this.#linkCounter - linkCounter
  }

  /** Whether the key has reached its message limit. */
  get isUsedUp(): boolean {
    return this.count >= groupsMax
  }

  /**
   * Returns the replay window for this counter. The UDP and TCP counter ranges have separate
   * windows.
   */
  windowOf(counter: number): ReplayWindow {
    return counter >= linkCounter ? this.#linkWindow : this.#window
  }

  /**
   * Writes the header of the next UDP message (group) at `at` and starts encrypting the message.
   */
  begin(at: number, group: { readonly count: number; readonly stride: number }): void {
    this.#begin(this.#memory.view, at, {
      type: datagramType.data,
      index: 0,
      count: group.count,
      stride: group.stride,
      receiver: this.#remoteIndex,
      counter: this.#counter++,
    })
  }

  /**
   * Writes the header of the next TCP message (group) into the connection's buffer and starts
   * encrypting the message.
   */
  beginIn(memory: Memory, at: number): void {
    this.#begin(memory.view, at, {
      type: datagramType.data,
      index: 0,
      count: 1,
      stride: 0,
      receiver: this.#remoteIndex,
      counter: this.#linkCounter++,
    })
  }

  #begin(view: DataView, at: number, header: DatagramHeader): void {
    writeHeader(view, at, header)
    writeNonce(view, at, this.#nonceWords)
    this.#sealer.begin(this.#nonce)
  }

  /**
   * Encrypts the next part of the message. `to` and `from` are absolute addresses instead of
   * offsets, because they can be in different buffers.
   */
  add(to: number, from: number, length: number): void {
    this.#sealer.add(to, from, length)
    this.sentBytes += length
  }

  /** Writes the message's authentication tag. */
  finish(tagTo: number): void {
    this.#sealer.finish(tagTo)
  }

  /**
   * Decrypts a message in place, and returns false if authentication fails. `length` includes the
   * authentication tag. The caller must reject replayed counters first.
   */
  open(
    memory: Memory,
    where: { readonly headerAt: number; readonly at: number; readonly length: number },
  ): boolean {
    writeNonce(memory.view, where.headerAt, this.#nonceWords)
    const plain = where.length - groupTagBytes
    const at = memory.locate(where.at)
    return this.#opener.open(this.#nonce, at, plain, at + plain)
  }

  free(): void {
    this.#sealer.free()
    this.#opener.free()
  }
}
