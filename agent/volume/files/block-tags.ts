// Computes keyed tags that show whether a block of a file has changed. A tag is a GMAC, or a
// Poly1305 on processors without AES, which is several times as fast as SHA-256. The nonce is fixed,
// so the key and the tags must stay hidden from the containers that write the data.

import { hasAes } from '../../../net/linux/features.ts'
import { type CipherName, Sealer, tagBytes } from '../../../net/native/aead.ts'
import { Memory } from '../../../net/native/memory.ts'
import { makeRandomBytes } from '../../../net/secure/crypto.ts'

export interface TagKey {
  readonly cipher: CipherName
  readonly key: Uint8Array
}

export function makeTagKey(): TagKey {
  return { cipher: hasAes() ? 'aes-256-gcm' : 'chacha20-poly1305', key: makeRandomBytes(32) }
}

export class BlockTagger {
  /** The caller reads the blocks into this buffer. */
  readonly data: Uint8Array
  readonly #blockBytes: number
  readonly #sealer: Sealer
  readonly #input: Memory
  readonly #output: Memory
  readonly #nonce = new Memory(12)
  readonly #zeroTag: Int32Array

  constructor({ cipher, key }: TagKey, blockBytes: number, blocksMax: number) {
    this.#blockBytes = blockBytes
    this.#sealer = new Sealer(cipher, key)
    this.#input = new Memory(blockBytes * blocksMax)
    this.#output = new Memory(tagBytes * blocksMax)
    this.data = this.#input.bytes
    this.#zeroTag = new Int32Array(tagBytes / 4)
    this.#zeroTag = new Int32Array(this.tag(1).slice().buffer)
  }

  /**
   * Returns 16 bytes for each of the first `count` blocks of `data`, valid until the next call. The
   * tag of a block of zeros consists of zeros, so the tags of a hole need not be computed.
   */
  tag(count: number): Uint8Array {
    for (let block = 0; block < count; block++) {
      this.#sealer.begin(this.#nonce.locate(0))
      // Without a destination, OpenSSL authenticates the data and does not encrypt it.
      this.#sealer.add(0, this.#input.locate(block * this.#blockBytes), this.#blockBytes)
      this.#sealer.finish(this.#output.locate(block * tagBytes))
    }
    const { view, bytes } = this.#output
    for (let word = 0; word < count * 4; word++) {
      view.setInt32(word * 4, view.getInt32(word * 4, true) ^ (this.#zeroTag[word % 4] ?? 0), true)
    }
    return bytes.subarray(0, count * tagBytes)
  }

  close(): void {
    this.#sealer.free()
  }
}
