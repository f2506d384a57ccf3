// A session: the keys of one handshake with one peer, for both directions. It seals with a counter
// that never comes twice and opens what is fresh.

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
  /** The number that we have given to it: the peer puts it on what it sends. */
  readonly localIndex: number
  readonly remoteIndex: number
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  readonly cipher: CipherName
  readonly isInitiator: boolean
}

/**
 * Groups of a connection are counted apart, from here on: they may come much later than datagrams that
 * were sealed after them.
 */
const linkCounter = 2 ** 48

/** GCM is safe for 2^32 messages of a key; a new key is asked for long before. */
const groupsMax = 2 ** 32

export class OverlaySession {
  readonly localIndex: number
  readonly cipher: CipherName
  readonly isInitiator: boolean
  readonly createdMs: number
  readonly #window = new ReplayWindow()
  readonly #linkWindow = new ReplayWindow()
  /** The responder sends nothing with new keys before the initiator has: it may not have them. */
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

  /** `nonceAt`: 12 bytes of the memory for whoever is at work. */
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

  /** Groups sealed so far. */
  get count(): number {
    return this.#counter + this.#linkCounter - linkCounter
  }

  /** True when no more may be sealed. */
  get isUsedUp(): boolean {
    return this.count >= groupsMax
  }

  /** Which groups have come, of those that this one is counted with. */
  windowOf(counter: number): ReplayWindow {
    return counter >= linkCounter ? this.#linkWindow : this.#window
  }

  /** Writes the header of the next group at `at` and makes ready to seal it. */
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

  /** The same for a group that a connection takes, in its memory. */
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

  /** Seals the next part of the group; between memories, so by addresses. */
  add(to: number, from: number, length: number): void {
    this.#sealer.add(to, from, length)
    this.sentBytes += length
  }

  /** Writes the tag of the group. */
  finish(tagTo: number): void {
    this.#sealer.finish(tagTo)
  }

  /**
   * Opens in place a group whose header is at `headerAt` and whose `length` sealed bytes, the tag
   * among them, are at `at` of `memory`. False if it is not authentic; a counter that was seen is
   * the caller's to refuse before.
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
