// Firewalld refuses what is forwarded from links that are in none of its zones, and no other program can add to its
// table. So the bridges of containers are put into its zone "trusted", as Docker puts its own into one that accepts
// (moby, daemon/libnetwork/iptables/firewalld.go). That holds until firewalld forgets it, as at a reload: whoever asks
// again now and then has it put back.

import { CodedError } from '../../core/base/error.ts'
import { Nftables, type NftTable } from '../../net/linux/netlink/nftables.ts'
import { runProgram } from '../base/child.ts'

export const firewalldTable: NftTable = { family: 'inet', table: 'firewalld' }
/** Names of bridges that are ours alone, as its rules have them. */
const ownNames = /(?:skep0|sk-[\w-]{1,12})(?=\0)/g
/** It is written in Python, and answers late on a slow machine while it reloads. */
const asking = { input: '', timeoutMs: 120_000, isQuiet: true }

export class Firewalld {
  /** Those that this process has put there. */
  #trusted: readonly string[] = []
  /** As it was said last; it may still be busy with what was said before. */
  #wanted: readonly string[] = []
  #isAsked = false

  /**
   * Has it trust these bridges, and none of ours besides, if it runs here. False if it has just been asked to;
   * that takes a moment.
   */
  trust(bridges: readonly string[]): boolean {
    this.#wanted = bridges
    const rules = this.#isAsked ? undefined : readRules()
    if (rules === undefined) return true
    const known = new Set([...(rules.match(ownNames) ?? []), ...this.#trusted])
    const [added, removed] = [
      bridges.filter((name) => !rules.includes(`${name}\0`)),
      [...known].filter((name) => rules.includes(`${name}\0`) && !bridges.includes(name)),
    ]
    if (added.length + removed.length === 0) return true
    this.#trusted = bridges
    void this.#ask({ add: added, remove: removed })
    return false
  }

  /** Where it refuses, the next look asks again. */
  async #ask(changes: Readonly<Record<'add' | 'remove', readonly string[]>>): Promise<void> {
    this.#isAsked = true
    for (const [verb, names] of Object.entries(changes)) {
      const words = names.map((name) => `--${verb}-interface=${name}`)
      if (names.length === 0) continue
      await runProgram(['firewall-cmd', '--zone=trusted', ...words], asking)
    }
    this.#isAsked = false
    if (this.#wanted !== this.#trusted) this.trust(this.#wanted)
  }
}

/** Its rules as text that has the names of links in it; undefined where it does not run. */
function readRules(): string | undefined {
  const nftables = new Nftables()
  try {
    const isThere = nftables.tables().some(({ table }) => table === firewalldTable.table)
    if (!isThere) return undefined
    return Buffer.concat(nftables.ruleBytes(firewalldTable)).toString('latin1')
  } catch (error) {
    // It is just writing them.
    if (error instanceof CodedError) return undefined
    throw error
  } finally {
    nftables.close()
  }
}
