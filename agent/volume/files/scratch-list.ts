// Keeps a list of any length in a scratch. Values are stored as compressed pages of JSON, which is
// several times faster and smaller than a row for each value. A short list never reaches SQLite.

import { present } from '../../../core/base/assert.ts'
import { compressInto, decompressInto } from '../../../net/native/zstd.ts'
import { type Query, Scratch } from './scratch.ts'

const pageCharacters = 16 * 1024
/** This many places in a list can be read in turns without parsing a page twice. */
const cachedPagesMax = 6
/** Lists are mostly read in order, so a larger cache would not help. */
const cacheBytes = 1024 * 1024

interface Page<T> {
  readonly start: number
  readonly values: readonly T[]
}

interface Table {
  readonly add: Query<never>
  readonly find: Query<[start: number, plainBytes: number, compressed: Uint8Array]>
  readonly clear: Query<never>
}

let tableCount = 0
let sharedBuffer = Buffer.alloc(0)

/** The values must survive `JSON.stringify`. The list is freed with its scratch. */
export class ScratchList<T> {
  readonly #scratch: Scratch
  #table: Table | undefined
  #cached: Page<T>[] = []
  /** The page that is being filled. */
  #last: { readonly start: number; readonly values: T[] } = { start: 0, values: [] }
  #lastJson = ''

  constructor(scratch: Scratch) {
    this.#scratch = scratch
  }

  get length(): number {
    return this.#last.start + this.#last.values.length
  }

  push(value: T): void {
    this.#lastJson += (this.#last.values.push(value) === 1 ? '[' : ',') + JSON.stringify(value)
    if (this.#lastJson.length >= pageCharacters) this.#store()
  }

  at(position: number): NonNullable<T> {
    const { start, values } = this.#pageOf(position)
    return present(values[position - start] ?? undefined, 'a value of a list')
  }

  /** Yields the values from `start` up to but excluding `end`. Values may be pushed meanwhile. */
  *values(start = 0, end: number = this.length): Generator<T, undefined> {
    for (let at = start; at < end; ) {
      const page = this.#pageOf(at)
      const values = page.values.slice(at - page.start, end - page.start)
      at += values.length
      // A page that stayed in the cache would be moved to the heap's old generation.
      if (at < end) this.#cached = this.#cached.filter((each) => each !== page)
      yield* values
    }
  }

  clear(): void {
    if (this.#last.start > 0) this.#table?.clear.run()
    this.#cached = []
    this.#last = { start: 0, values: [] }
    this.#lastJson = ''
  }

  #store(): void {
    const json = `${this.#lastJson}]`
    const buffer = bufferOf(7 * json.length)
    const plainBytes = buffer.write(json)
    const compressed = compressInto(buffer.subarray(plainBytes), buffer.subarray(0, plainBytes))
    this.#table ??= createTable(this.#scratch)
    this.#table.add.run(this.#last.start, plainBytes, present(compressed, 'a compressed page'))
    this.#last = { start: this.length, values: [] }
    this.#lastJson = ''
  }

  #pageOf(position: number): Page<T> {
    const holds = ({ start, values }: Page<T>): boolean =>
      position >= start && position < start + values.length
    const held = holds(this.#last) ? this.#last : this.#cached.find(holds)
    if (held !== undefined) return held
    const row = position < this.length ? this.#table?.find.get(position) : undefined
    const [start, plainBytes, compressed] = present(row, 'a page of a list')
    const json = decompressInto(bufferOf(plainBytes), compressed).toString()
    const page = { start, values: JSON.parse(json) }
    if (this.#cached.unshift(page) > cachedPagesMax) this.#cached.pop()
    return page
  }
}

/** Runs `work` with a scratch for its lists. */
export async function withScratch<T>(work: (scratch: Scratch) => Promise<T>): Promise<T> {
  const scratch = new Scratch('', cacheBytes)
  try {
    return await work(scratch)
  } finally {
    scratch.close()
  }
}

/** Creates a table with a name that no other table has, and returns that name. */
export function addTable(scratch: Scratch, columns: string): string {
  const name = `table${++tableCount}`
  scratch.exec(`CREATE TABLE ${name} (${columns})`)
  return name
}

function createTable(scratch: Scratch): Table {
  const name = addTable(scratch, 'start INTEGER PRIMARY KEY, size, page')
  return {
    add: scratch.prepare(`INSERT INTO ${name} VALUES (?, ?, ?)`),
    find: scratch.prepare(`SELECT * FROM ${name} WHERE start <= ? ORDER BY start DESC LIMIT 1`),
    clear: scratch.prepare(`DELETE FROM ${name}`),
  }
}

function bufferOf(bytesMin: number): Buffer {
  if (sharedBuffer.length < bytesMin) sharedBuffer = Buffer.allocUnsafeSlow(2 * bytesMin)
  return sharedBuffer
}
