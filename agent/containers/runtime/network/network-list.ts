// Which networks this runtime knows, in memory and in one file. An agent that comes later knows by it
// the subnet of the node's own network, and which bridges of the cluster's have this runtime's side.

import type { NetworkId } from '../../../../core/base/id.ts'
import type { DurableFiles } from '../../../storage/durable-files.ts'
import { parseNetworks } from '../stored-shape.ts'
import { type NetworkUser, networksOf } from './lost-networks.ts'
import type { RuntimeNetwork } from './network.ts'

export interface NetworkListOptions {
  /** The file. */
  readonly path: string
  readonly files: DurableFiles
}

export class NetworkList {
  readonly #options: NetworkListOptions
  readonly #known = new Map<NetworkId | undefined, RuntimeNetwork>()
  /** The file could not be read: containers may know of more. */
  readonly #isLost: boolean

  constructor(options: NetworkListOptions) {
    this.#options = options
    const { path, files } = options
    const remedy =
      'networks were made anew as their containers tell; labels and options of docker network create are lost'
    const found = files.read(path, { parse: parseNetworks, remedy })
    this.#isLost = found.type === 'damaged'
    const networks = found.type === 'value' ? found.value : []
    for (const network of networks) this.#known.set(network.id, network)
  }

  /** By its id; undefined stands for the node's own. */
  get(id: NetworkId | undefined): RuntimeNetwork | undefined {
    return this.#known.get(id)
  }

  all(): readonly RuntimeNetwork[] {
    return [...this.#known.values()]
  }

  /**
   * The containers of this node as they are found at a start: lost networks are made of these. The
   * node's own may be younger than the list on the disk.
   */
  recall(containers: readonly NetworkUser[]): void {
    const lost = networksOf(containers).filter(({ id }) => {
      return !this.#known.has(id) && (this.#isLost || id === undefined)
    })
    for (const network of lost) this.putSoon(network)
  }

  /** On the disk when it resolves; as before when it throws disk-full. */
  async put(network: RuntimeNetwork): Promise<void> {
    await this.#set(network.id, network)
  }

  /** The same for who cannot wait. */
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
