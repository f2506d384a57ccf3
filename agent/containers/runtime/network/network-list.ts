// Keeps the runtime's list of networks in memory and in one file. After a restart, the agent reads
// two things from the file: the subnet of the default network, and the overlay networks that the
// runtime has set up.

import type { NetworkId } from '../../../../core/base/id.ts'
import type { DurableFiles } from '../../../storage/durable-files.ts'
import { parseNetworks } from '../stored-shape.ts'
import { type NetworkUser, networksOf } from './lost-networks.ts'
import type { RuntimeNetwork } from './network.ts'

export interface NetworkListOptions {
  /** The path of the file that stores the list. */
  readonly path: string
  readonly files: DurableFiles
}

export class NetworkList {
  readonly #options: NetworkListOptions
  readonly #known = new Map<NetworkId | undefined, RuntimeNetwork>()
  /**
   * Whether the file was unreadable. If so, containers may be using networks that are not in the
   * list.
   */
  readonly #isLost: boolean

  constructor(options: NetworkListOptions) {
    this.#options = options
    const { path, files } = options
    const remedy =
      'the networks were rebuilt from the settings of their containers; the labels and options from "docker network create" are lost'
    const found = files.read(path, { parse: parseNetworks, remedy })
    this.#isLost = found.type === 'damaged'
    const networks = found.type === 'value' ? found.value : []
    for (const network of networks) this.#known.set(network.id, network)
  }

  /** Returns a network by ID. An undefined ID selects the default network. */
  get(id: NetworkId | undefined): RuntimeNetwork | undefined {
    return this.#known.get(id)
  }

  all(): readonly RuntimeNetwork[] {
    return [...this.#known.values()]
  }

  /**
   * Rebuilds networks that are missing from the saved list, using the containers found at startup.
   * The default network can be missing even if the file is intact, because it is saved in the
   * background and the write may not have finished.
   */
  rebuildLost(containers: readonly NetworkUser[]): void {
    const lost = networksOf(containers).filter(({ id }) => {
      return !this.#known.has(id) && (this.#isLost || id === undefined)
    })
    for (const network of lost) this.putSoon(network)
  }

  /**
   * Stores a network and resolves when it is on disk. Throws `disk-full` and keeps the old entry if
   * the write fails.
   */
  async put(network: RuntimeNetwork): Promise<void> {
    await this.#set(network.id, network)
  }

  /** Stores a network and writes the file in the background. */
  putSoon(network: RuntimeNetwork): void {
    this.#known.set(network.id, network)
    this.#options.files.writeSoon(this.#options.path, this.#text())
  }

  async remove(id: NetworkId): Promise<void> {
    await this.#set(id, undefined)
  }

  async #set(id: NetworkId | undefined, network: RuntimeNetwork | undefined): Promise<void> {
    const before = this.#known.get(id)
    this.#keep(id, network)
    try {
      await this.#options.files.write(this.#options.path, this.#text())
    } catch (error) {
      this.#keep(id, before)
      throw error
    }
  }

  #keep(id: NetworkId | undefined, network: RuntimeNetwork | undefined): void {
    if (network === undefined) this.#known.delete(id)
    else this.#known.set(id, network)
  }

  #text(): string {
    return JSON.stringify(this.all())
  }
}
