// Checks the size of a JSON document while it arrives, in one pass that builds no values. A limit on bytes
// alone would not protect a manager, because the three bytes `{},` take about 60 bytes once they are parsed.
// net/wire/validation.ts does the same for the messages between nodes. Syntax is left to the parser.

import { CodedError } from './error.ts'
import { limits } from './limits.ts'
import { sanitizeText } from './text.ts'

/** An array or object whose end has not been read yet. */
interface Container {
  readonly isArray: boolean
  /** The index of the item that is being read. */
  index: number
  /** The position of that item's key in the document. */
  keyFrom: number
  keyTo: number
}

const [quote, comma, colon, backslash] = [0x22, 0x2c, 0x3a, 0x5c]
const [openArray, closeArray, openObject, closeObject] = [0x5b, 0x5d, 0x7b, 0x7d]
const shownKeyBytesMax = 64

/** Checks one document. */
export class JsonBounds {
  readonly #valuesMax: number
  readonly #open: Container[] = []
  #at = 0
  #valueCount = 0
  #isInString = false
  #stringFrom = 0
  #stringTo = 0

  constructor(valuesMax: number) {
    this.#valuesMax = valuesMax
  }

  /**
   * Takes all bytes that have arrived, and continues where the previous call has stopped. Throws
   * `bad-request` for a long list or deep nesting, and `too-large` for too many values.
   */
  check(document: Uint8Array): void {
    while (this.#at < document.length) {
      if (this.#isInString) this.#skipString(document)
      else this.#readByte(document)
    }
  }

  #skipString(document: Uint8Array): void {
    let at = this.#at
    while (at < document.length && document[at] !== quote) at += document[at] === backslash ? 2 : 1
    this.#isInString = at >= document.length
    this.#stringTo = at
    this.#at = this.#isInString ? at : at + 1
  }

  #readByte(document: Uint8Array): void {
    const byte = document[this.#at++]
    const inner = this.#open.at(-1)
    if (byte === quote) {
      this.#isInString = true
      this.#stringFrom = this.#at
    } else if (byte === openArray || byte === openObject) {
      this.#open.push({ isArray: byte === openArray, index: 0, keyFrom: 0, keyTo: 0 })
      this.#countValue(document, 0)
    } else if (byte === closeArray || byte === closeObject) {
      this.#open.pop()
    } else if (byte === comma && inner !== undefined) {
      this.#countValue(document, ++inner.index)
    } else if (byte === colon && inner !== undefined) {
      inner.keyFrom = this.#stringFrom
      inner.keyTo = Math.min(this.#stringTo, this.#stringFrom + shownKeyBytesMax)
    }
  }

  /** Counts the item with this index in the innermost container. An empty container counts as one item. */
  #countValue(document: Uint8Array, index: number): void {
    if (this.#open.length > limits.jsonDepthMax) {
      const text = `invalid JSON: the request is nested deeper than the limit of ${limits.jsonDepthMax} levels`
      throw new CodedError('bad-request', text)
    }
    if (index >= limits.listItemsMax) {
      const text = `${this.#path(document) || 'the request'} has more than the limit of ${limits.listItemsMax} items: send fewer`
      throw new CodedError('bad-request', text)
    }
    if (++this.#valueCount > this.#valuesMax) {
      const text = `the request has more than the limit of ${this.#valuesMax} values: split it into smaller services or stacks`
      throw new CodedError('too-large', text)
    }
  }

  /** Returns the path of the innermost container, such as "Services[3].Spec.Labels". */
  #path(document: Uint8Array): string {
    const parts = this.#open.slice(0, -1).map(({ isArray, index, keyFrom, keyTo }) => {
      const key = new TextDecoder().decode(document.subarray(keyFrom, keyTo))
      return isArray ? `[${index}]` : `.${key}`
    })
    return sanitizeText(parts.join('').replace(/^\./, ''), limits.reasonCharactersMax)
  }
}
