// Elects the holder of one floating address among the nodes on a link. The nodes exchange only ARP
// or neighbor discovery packets, so the election needs no manager.
//
//               six probes without an answer
//   candidate -------------------------------> holder
//             <-------------------------------
//               a rival has a lower MAC address, a rival outlasts three claims,
//               or the kernel no longer has the address
//
// A candidate probes the address, and the holder's kernel answers, even while its agent restarts.
// The holder sends a claim every second. A claim is a probe with the cluster's mark, so it reveals a
// second holder, and shows the candidates that the answers come from a node of their cluster. A node
// that gives the address up sends a release. The candidates then probe immediately, and a remaining
// holder announces the address again.
//
// A reserve is a node that can serve only some clients. It probes for longer, so that any other
// candidate wins. As the holder, it sends an offer with each claim, and yields to a candidate that
// responds with a bid. Older agents ignore both packets.
//
// Two holders that can hear each other overlap for at most 1.5 seconds, or for the lifetime of the
// address if one agent hangs. A split link has a holder on each side, so the address is not a lock.

import { below, type Random } from '../base/random.ts'

/** The kernel removes the address this long after its last renewal. */
export const lifetimeMs = 6_000
/** The lifetime that an agent leaves on the address when it restarts. */
export const restartLifetimeMs = 10_000
const renewMs = 2_000
const claimMs = 1_000
/** The intervals between probes. Each is shortened by up to a fifth, to spread the candidates. */
const probeMs = 500
const retryMs = 100
const unansweredMax = 6
/** After a release, fewer probes suffice, because the holder is known to be gone. */
const unansweredAfterReleaseMax = 2
/** The additional probes of a reserve, which take about two seconds. */
const reserveProbeCount = 20
const contestedClaimsMax = 3
/** A new holder announces the address with this many consecutive claims, in case some are lost. */
const announcementCount = 3
/** The holder repeats its announcement for clients that have missed all earlier ones. */
const reannounceMs = 10_000
/** Answers without claims for this long do not come from a node that is merely restarting. */
const foreignMs = restartLifetimeMs + 2_000

/** The probes that carry a mark of the cluster. */
export const electionMessages = ['claim', 'release', 'offer', 'bid'] as const

export type ElectionMessage = (typeof electionMessages)[number]

export type ElectionEvent =
  | { readonly type: 'tick'; readonly nowMs: number; readonly isReserve: boolean }
  /** A packet of another machine. An `answer` is any packet that shows that it has the address. */
  | {
      readonly type: 'answer' | ElectionMessage
      readonly mac: string
      readonly nowMs: number
    }
  /** The kernel no longer has the address, or has refused to add it. */
  | { readonly type: 'lost'; readonly nowMs: number }

export type ElectionEffect =
  /** Asks which machine has the address. Without `to`, the probe goes to all machines on the link. */
  | { readonly type: 'probe'; readonly to?: string }
  | { readonly type: 'announce' | ElectionMessage }
  /** Adds the address to the interface for `lifetimeMs`, or renews it. */
  | { readonly type: 'hold' }
  /** Removes the address from the interface. */
  | { readonly type: 'drop' }

interface Candidate {
  readonly type: 'candidate'
  wakeAtMs: number
  /** The number of probes that may still go unanswered before an ordinary node takes the address. */
  probesLeft: number
  /** The machine that has answered last. */
  holderMac: string | undefined
  claimedAtMs: number
  foreignMac: string | undefined
}

interface Holder {
  readonly type: 'holder'
  wakeAtMs: number
  renewedAtMs: number
  announcedAtMs: number
  announcementsLeft: number
  /** Whether a rival has been heard since the last claim. */
  isContested: boolean
  contestedClaims: number
}

export class Election {
  readonly #mac: string
  readonly #random: Random
  #role: Candidate | Holder
  #isReserve = false

  /** `isHeld` means that the interface still has the address from the previous run of the agent. */
  constructor(start: {
    readonly mac: string
    readonly isHeld: boolean
    readonly random: Random
    readonly nowMs: number
  }) {
    const { nowMs } = start
    this.#mac = start.mac
    this.#random = start.random
    this.#role = start.isHeld ? holderAt(nowMs) : this.#candidateAt(nowMs)
  }

  get isHolder(): boolean {
    return this.#role.type === 'holder'
  }

  /** The MAC address of a machine outside the cluster that answers for the address. */
  get foreignMac(): string | undefined {
    return this.#role.type === 'candidate' ? this.#role.foreignMac : undefined
  }

  /** The time of the next `tick`. Deliver the packets that have already arrived before the tick. */
  get wakeAtMs(): number {
    return this.#role.wakeAtMs
  }

  step(event: ElectionEvent): readonly ElectionEffect[] {
    const role = this.#role
    if (event.type === 'tick') this.#isReserve = event.isReserve
    if (event.type === 'tick' && event.nowMs < role.wakeAtMs) return []
    return role.type === 'holder' ? this.#asHolder(role, event) : this.#asCandidate(role, event)
  }

  #asCandidate(role: Candidate, event: ElectionEvent): readonly ElectionEffect[] {
    const { nowMs } = event
    switch (event.type) {
      case 'tick': {
        if (role.probesLeft <= (this.#isReserve ? -reserveProbeCount : 0)) {
          this.#role = holderAt(nowMs)
          return this.step(event)
        }
        // Only the holder is disturbed while it answers, so a large site has no more broadcasts.
        const to = role.probesLeft === unansweredMax ? role.holderMac : undefined
        role.probesLeft -= 1
        role.wakeAtMs = nowMs + this.#jittered(retryMs)
        return [to === undefined ? { type: 'probe' } : { type: 'probe', to }]
      }
      case 'answer':
      case 'claim':
        if (event.type === 'claim') role.claimedAtMs = nowMs
        role.foreignMac =
          nowMs - role.claimedAtMs > foreignMs ? (role.foreignMac ?? event.mac) : undefined
        role.holderMac = event.mac
        role.probesLeft = unansweredMax
        role.wakeAtMs = nowMs + this.#jittered(probeMs)
        return []
      case 'release':
        role.probesLeft = Math.min(role.probesLeft, unansweredAfterReleaseMax)
        role.wakeAtMs = Math.min(role.wakeAtMs, nowMs + below(this.#random, retryMs / 2))
        return []
      case 'offer':
        return this.#isReserve ? [] : [{ type: 'bid' }]
      case 'bid':
      case 'lost':
        return []
    }
  }

  #asHolder(role: Holder, event: ElectionEvent): readonly ElectionEffect[] {
    const { nowMs } = event
    // After a long pause, the address may have expired and moved to another node.
    if (nowMs - role.renewedAtMs >= lifetimeMs) return this.#yield(nowMs)
    switch (event.type) {
      case 'tick':
        return this.#claim(role, nowMs)
      case 'answer':
      case 'claim':
        if (event.mac < this.#mac) return this.#yield(nowMs)
        role.isContested = true
        return []
      case 'release':
        // The clients may have learned the MAC address of the rival that has just yielded.
        role.isContested = false
        role.announcementsLeft = announcementCount - 1
        return [{ type: 'announce' }]
      case 'offer':
        return []
      case 'bid':
        return this.#isReserve ? this.#yield(nowMs) : []
      case 'lost':
        return this.#yield(nowMs)
    }
  }

  #claim(role: Holder, nowMs: number): readonly ElectionEffect[] {
    if (role.contestedClaims > 0 && !role.isContested) role.announcementsLeft = announcementCount
    role.contestedClaims = role.isContested ? role.contestedClaims + 1 : 0
    // A node would have yielded by now, so the rival is a foreign machine or a hung node.
    if (role.contestedClaims >= contestedClaimsMax) return this.#yield(nowMs)
    role.isContested = false
    role.wakeAtMs = nowMs + claimMs
    const effects: ElectionEffect[] = []
    if (nowMs - role.renewedAtMs > renewMs - claimMs / 2) {
      role.renewedAtMs = nowMs
      effects.push({ type: 'hold' })
    }
    const isDue = role.announcementsLeft > 0 || nowMs - role.announcedAtMs >= reannounceMs
    if (isDue && role.contestedClaims === 0) {
      role.announcementsLeft = Math.max(0, role.announcementsLeft - 1)
      role.announcedAtMs = nowMs
      effects.push({ type: 'announce' })
    }
    effects.push({ type: 'claim' })
    return this.#isReserve ? [...effects, { type: 'offer' }] : effects
  }

  #yield(nowMs: number): readonly ElectionEffect[] {
    this.#role = this.#candidateAt(nowMs)
    return [{ type: 'drop' }, { type: 'release' }]
  }

  #candidateAt(nowMs: number): Candidate {
    return {
      type: 'candidate',
      wakeAtMs: nowMs + below(this.#random, retryMs),
      probesLeft: unansweredMax,
      holderMac: undefined,
      claimedAtMs: nowMs,
      foreignMac: undefined,
    }
  }

  #jittered(ms: number): number {
    return ms - below(this.#random, ms / 5)
  }
}

/** Returns a holder whose first tick renews and announces the address. */
function holderAt(nowMs: number): Holder {
  return {
    type: 'holder',
    wakeAtMs: nowMs,
    renewedAtMs: nowMs - renewMs,
    announcedAtMs: nowMs,
    announcementsLeft: announcementCount,
    isContested: false,
    contestedClaims: 0,
  }
}
