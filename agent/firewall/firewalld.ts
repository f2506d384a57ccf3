// Adds container bridges to firewalld's "trusted" zone. This is necessary because firewalld rejects
// traffic forwarded from interfaces that are in no zone, and other programs cannot add rules to
// firewalld's nftables table. Docker uses a similar zone (moby,
// daemon/libnetwork/iptables/firewalld.go). Firewalld forgets the setting when it reloads, so the
// caller must call `trust` periodically.

import { CodedError } from '../../core/base/error.ts'
import { Nftables, type NftTable } from '../../net/linux/netlink/nftables.ts'
import { runProgram } from '../base/child.ts'

export const firewalldTable: NftTable = { family: 'inet', table: 'firewalld' }
/** Matches the names of Skep's bridges in firewalld's rules. */
const ownNames = /(?:skep0|sk-[\w-]{1,12})(?=\0)/g
/**
 * The timeout is long because firewalld responds slowly on a small machine, especially while it
 * reloads.
 */
const asking = { input: '', timeoutMs: 120_000, isQuiet: true }

export class Firewalld {
  /** The bridges that may be in the zone because of Skep, also those whose names resemble Docker's. */
  readonly #known = new Set<string>()
  /**
   * The bridges that the latest call to `trust` asked for. An earlier call may still be in
   * progress.
   */
  #wanted: readonly string[] = []
  #asking: Promise<void> | undefined

  /**
   * If firewalld is running, makes firewalld trust these Skep bridges and no other Skep bridges.
   * Returns false if a change is necessary. The change is then made in the background. `former` names
   * bridges that an earlier agent may have added.
   */
  trust(bridges: readonly string[], former: readonly string[] = []): boolean {
    this.#wanted = bridges
    for (const name of [...bridges, ...former]) this.#known.add(name)
    if (this.#asking !== undefined) return true
    const rules = readRules()
    for (const name of this.#known) if (!rules?.includes(`${name}\0`)) this.#known.delete(name)
    if (rules === undefined) return true
    const known = new Set([...(rules.match(ownNames) ?? []), ...this.#known])
    const [added, removed] = [
      bridges.filter((name) => !rules.includes(`${name}\0`)),
      [...known].filter((name) => rules.includes(`${name}\0`) && !bridges.includes(name)),
    ]
    if (added.length + removed.length === 0) return true
    for (const name of added) this.#known.add(name)
    this.#asking = this.#ask({ add: added, remove: removed })
    return false
  }

  /** Resolves when the changes in the background have been made. */
  async settled(): Promise<void> {
    while (this.#asking !== undefined) await this.#asking
  }

  /** Runs firewall-cmd. If it fails, the next call to `trust` tries again. */
  async #ask(changes: Readonly<Record<'add' | 'remove', readonly string[]>>): Promise<void> {
    const asked = this.#wanted
    for (const [verb, names] of Object.entries(changes)) {
      const words = names.map((name) => `--${verb}-interface=${name}`)
      if (names.length === 0) continue
      await runProgram(['firewall-cmd', '--zone=trusted', ...words], asking)
    }
    this.#asking = undefined
    if (this.#wanted !== asked) this.trust(this.#wanted)
  }
}

/**
 * Returns firewalld's raw rules, which contain the interface names, or undefined if firewalld is
 * not running.
 */
function readRules(): string | undefined {
  const nftables = new Nftables()
  try {
    const isThere = nftables.tables().some(({ table }) => table === firewalldTable.table)
    if (!isThere) return undefined
    return Buffer.concat(nftables.ruleBytes(firewalldTable)).toString('latin1')
  } catch (error) {
    // Firewalld is probably rewriting its rules at this moment.
    if (error instanceof CodedError) return undefined
    throw error
  } finally {
    nftables.close()
  }
}
