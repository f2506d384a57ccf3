// Holds whatever a job must remember for each file or blob, in a fixed amount of memory. A scratch
// is a temporary SQLite database. It touches the disk only once it outgrows its cache, and its file
// has no name, so the kernel frees the file even if the agent is killed. The methods block.
//
// Access in the order of a key is several times faster than random access.

import { statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { DatabaseSync, type SQLInputValue } from 'node:sqlite'
import { temporaryBytesMax } from './free-space.ts'

const pageBytes = 4096
const defaultCacheBytes = 4 * 1024 * 1024

/** A prepared statement. A row is an array, with one value for each selected column. */
export interface Query<Row> {
  readonly run: (...values: SQLInputValue[]) => { readonly lastInsertRowid: number | bigint }
  readonly get: (...values: SQLInputValue[]) => Row | undefined
  readonly iterate: (...values: SQLInputValue[]) => IteratorObject<Row>
}

export class Scratch {
  readonly #database = new DatabaseSync('', { returnArrays: true, defensive: false })

  /** `schema` creates the tables. */
  constructor(schema: string, cacheBytes: number = defaultCacheBytes) {
    // The transaction never ends, because a commit could write the cache to disk.
    this.exec(`PRAGMA page_size = ${pageBytes}; PRAGMA cache_size = ${cacheBytes / pageBytes};
      PRAGMA journal_mode = OFF; BEGIN; ${schema}`)
    // The daemon chooses its state directory, where the Raft log needs the disk's reserve.
    const [directory] = this.prepare<[string]>('PRAGMA temp_store_directory').get() ?? []
    if (directory === undefined) return
    const bytesMax = Math.max(cacheBytes, temporaryBytesMax(statfsSync(directory)))
    this.exec(`PRAGMA max_page_count = ${Math.floor(bytesMax / pageBytes)}`)
  }

  /** The caller states the type of the rows, which it has written itself. */
  prepare<Row extends readonly unknown[] = never>(sql: string): Query<Row> {
    return this.#database.prepare(sql) as unknown as Query<Row>
  }

  exec(sql: string): void {
    this.#database.exec(sql)
  }

  close(): void {
    this.#database.close()
  }
}

/** Returns the directory that the daemon has chosen for temporary files. */
export function scratchDirectory(): string {
  const scratch = new Scratch('')
  try {
    return scratch.prepare<[string]>('PRAGMA temp_store_directory').get()?.[0] ?? tmpdir()
  } finally {
    scratch.close()
  }
}
