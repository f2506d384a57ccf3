// Stores the floating addresses that the managers have offered to this node, so that the node takes
// part in their election after a reboot without any manager. The election's code is loaded only when
// the list is not empty.

import { join } from 'node:path'
import { formatIp, parseIp } from '../../core/base/address.ts'
import type { Bugs } from '../../core/base/bugs.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { list, record, text } from '../../core/base/loose-json.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { FloatingReport } from '../../core/object/floating-address.ts'
import { Feature } from '../base/feature.ts'
import type { Damages } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import type { FloatingKeeper, FloatingKeeperOptions } from './floating-keeper.ts'

interface Options extends Omit<FloatingKeeperOptions, 'fail'> {
  readonly nodeId: string
  readonly stateDirectory: string
  readonly damages: Damages
  readonly bugs: Bugs
}

/** The loaded code. It has a keeper only while there are addresses. */
interface Elections {
  readonly createKeeper: () => FloatingKeeper
  keeper?: FloatingKeeper | undefined
}

/** The delay before a failed write or start is tried again. */
const retryMs = 5_000
/** A manager that restarts in place starts locked, and must not drop its address before it unlocks. */
const unlockMs = 2_000

export class FloatingAddresses {
  readonly #options: Options
  readonly #files: DurableFiles
  readonly #path: string
  #addresses: readonly string[] = []
  readonly #feature: Feature<Elections>
  #isClosed = false
  #lastWrite: Promise<void> = Promise.resolve()

  constructor(options: Options) {
    const { stateDirectory, damages, log } = options
    this.#options = options
    this.#files = new DurableFiles({ disk: realDisk, damages, log })
    this.#path = join(stateDirectory, 'floating-addresses.json')
    this.#feature = new Feature<Elections>({
      subject: 'the floating addresses',
      clock: options.clock,
      bugs: options.bugs,
      open: async ({ clock, fail }) => {
        const { FloatingKeeper } = await import('./floating-keeper.ts')
        return { createKeeper: () => new FloatingKeeper({ ...options, clock, fail }) }
      },
      // A node that no longer takes part in an election must not keep the address.
      close: (elections) => endKeeper(elections, 'release'),
      resume: (elections) => this.#apply(elections),
    })
  }

  get reports(): readonly FloatingReport[] {
    return this.#feature.ifOpen(({ keeper }) => keeper?.reports) ?? []
  }

  /** Resumes the elections for the stored addresses. */
  async open(): Promise<void> {
    const found = this.#files.read(this.#path, {
      parse: (source) => this.#parse(source),
      remedy: 'the node gets its floating addresses again when it reaches a manager',
    })
    if (found.type === 'value') this.#addresses = found.value
    if (this.#addresses.length === 0) return
    const { obstacle, isReserve, clock } = this.#options
    if (isReserve() || obstacle() !== undefined)
      return void clock.after(unlockMs, () => this.#follow())
    this.#follow()
    await this.#feature.load().catch(() => undefined)
  }

  assign({ isComplete, floating = isComplete ? [] : this.#addresses }: Assignments): void {
    if (this.#isClosed || equal(floating, this.#addresses)) return
    this.#addresses = floating
    this.#store()
    this.#follow()
  }

  /** Passes the held addresses to other nodes, and takes no address afterwards. */
  release(): void {
    this.#stop('release')
  }

  /** Stops the elections. A held address stays for a few seconds, for the next run of the agent. */
  async close(): Promise<void> {
    this.#stop('keep')
    await this.#lastWrite
  }

  async erase(): Promise<void> {
    await this.#files.remove(this.#path)
  }

  #stop(how: 'release' | 'keep'): void {
    this.#isClosed = true
    this.#feature.ifOpen((elections) => endKeeper(elections, how))
    void this.#feature.close()
  }

  #follow(): void {
    if (this.#addresses.length === 0 && !this.#feature.isUsed) return
    this.#feature.tell((elections) => this.#apply(elections))
  }

  #apply(elections: Elections): void {
    if (this.#addresses.length === 0 && elections.keeper === undefined) return
    const { clock, log } = this.#options
    try {
      elections.keeper ??= elections.createKeeper()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      log('warn', 'address.links-unread', { reason: error.message })
      clock.after(retryMs, () => this.#follow())
      return
    }
    elections.keeper.setAddresses(this.#addresses)
    if (this.#addresses.length === 0) endKeeper(elections, 'release')
  }

  #store(): void {
    if (this.#isClosed) return
    const { nodeId, clock, log } = this.#options
    const written =
      this.#addresses.length === 0
        ? this.#files.remove(this.#path)
        : this.#files.write(this.#path, JSON.stringify({ nodeId, addresses: this.#addresses }))
    this.#lastWrite = written.catch((error: unknown) => {
      log('warn', 'storage.not-written', { path: this.#path, reason: reasonOf(error) })
      clock.after(retryMs, () => this.#store())
    })
  }

  /** A file that an earlier membership of this machine has left behind is ignored. */
  #parse(source: string): readonly string[] {
    const { nodeId, addresses } = record(JSON.parse(source))
    if (nodeId !== this.#options.nodeId) return []
    return list(addresses).map((each) => {
      const ip = parseIp(text(each))
      if (ip === undefined) throw new CodedError('damaged-data', 'it lists an invalid address')
      return formatIp(ip)
    })
  }
}

function endKeeper(elections: Elections, how: 'release' | 'keep'): void {
  const { keeper } = elections
  elections.keeper = undefined
  keeper?.close(how)
}
