// Recognizes the further names of files with hard links, in a fixed amount of memory.

import { Scratch } from './scratch.ts'

export class FirstNames {
  readonly #scratch = new Scratch('CREATE TABLE names (id TEXT PRIMARY KEY, path) WITHOUT ROWID')
  readonly #find = this.#scratch.prepare<[string]>('SELECT path FROM names WHERE id = ?')
  readonly #add = this.#scratch.prepare('INSERT INTO names VALUES (?, ?)')

  /** Returns the path of the first call with this ID, or undefined in that call and without an ID. */
  note(linkId: string | undefined, path: string): string | undefined {
    if (linkId === undefined) return undefined
    const first = this.#find.get(linkId)?.[0]
    if (first === undefined) this.#add.run(linkId, path)
    return first
  }

  close(): void {
    this.#scratch.close()
  }
}
