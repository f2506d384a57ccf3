// Sorts the names of the directories that a scan has entered, in a fixed amount of memory.

import { Scratch } from './scratch.ts'

/** The open directories together keep this many names in memory, and one page each beyond that. */
const heldNamesMax = 10_000
const pageNames = 200

export class NameSorter {
  #heldNames = 0
  #scratch: Scratch | undefined

  /**
   * Reads all batches immediately, and returns their distinct names in the order of their bytes. A result
   * must be started before the next call, and read to its end before an earlier result is continued.
   */
  sort(batches: Iterable<readonly string[]>): Iterator<string, undefined> {
    const namesMax = Math.max(pageNames, heldNamesMax - this.#heldNames)
    const names: string[] = []
    let scratch: Scratch | undefined
    for (const batch of batches) {
      if (names.push(...batch) <= namesMax && scratch === undefined) continue
      scratch ??= this.#open()
      scratch
        .prepare('INSERT INTO unsorted SELECT value FROM json_each(?)')
        .run(JSON.stringify(names.splice(0)))
    }
    return scratch ? sortOnDisk(scratch) : this.#hold(names.sort())
  }

  close(): void {
    this.#scratch?.close()
  }

  #open(): Scratch {
    this.#scratch ??= new Scratch(
      'CREATE TABLE unsorted (name); CREATE TABLE sorted (name)',
      2 ** 20,
    )
    this.#scratch.exec('DELETE FROM unsorted')
    return this.#scratch
  }

  *#hold(names: readonly string[]): Generator<string, undefined> {
    this.#heldNames += names.length
    // A name that is removed and created again during the listing can appear twice.
    for (const [at, name] of names.entries()) if (name !== names[at - 1]) yield name
    this.#heldNames -= names.length
  }
}

/** The table `sorted` is a stack, with a range of rows for each open directory. */
function* sortOnDisk(scratch: Scratch): Generator<string, undefined> {
  const [start = 0] =
    scratch.prepare<[number]>('SELECT ifnull(max(rowid), 0) FROM sorted').get() ?? []
  scratch.exec('INSERT INTO sorted SELECT name FROM unsorted GROUP BY name ORDER BY name')
  const page = scratch.prepare<[string | null]>(
    "SELECT group_concat(name, '/' ORDER BY rowid) FROM sorted WHERE rowid > ? AND rowid <= ?",
  )
  for (let at = start; ; at += pageNames) {
    const names = page.get(at, at + pageNames)?.[0]
    if (!names) break
    yield* names.split('/')
  }
  scratch.prepare('DELETE FROM sorted WHERE rowid > ?').run(start)
}
