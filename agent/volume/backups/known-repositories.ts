// Remembers the repositories that this node has used, so that it notices when one has vanished. The
// managers remember only those of scheduled backups.

import { list, text } from '../../../core/base/loose-json.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'

/** The oldest locations are forgotten first. */
const locationsMax = 4_096

/** Locations are the results of `locationOf`. */
export class KnownRepositories {
  readonly #files: DurableFiles
  readonly #path: string
  #locations: readonly string[]

  constructor(files: DurableFiles, path: string) {
    const remedy = 'check that the disks of the backup targets are mounted'
    const found = files.read(path, { parse: (json) => list(JSON.parse(json)).map(text), remedy })
    this.#files = files
    this.#path = path
    this.#locations = found.type === 'value' ? found.value : []
  }

  /** Returns the names of the repositories at a target's location. */
  at(target: string): readonly string[] {
    return this.#locations
      .flatMap((each) => (each.startsWith(target) ? each.slice(target.length) : []))
      .filter((name) => !name.includes('/'))
  }

  /** Reports whether the node has used a repository of this name at any target. */
  has(repository: string): boolean {
    return this.#locations.some((each) => each.endsWith(`/${repository}`))
  }

  add(location: string): void {
    if (this.#locations.includes(location)) return
    this.#locations = [...this.#locations, location].slice(-locationsMax)
    this.#files.writeSoon(this.#path, JSON.stringify(this.#locations))
  }
}
