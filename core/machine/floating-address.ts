// Elects the holder of one floating address among the nodes on a link. The nodes exchange only ARP
// or neighbor discovery packets, so the election needs no manager.
//
//               six probes without an answer
//   candidate -------------------------------> holder
//             <-------------------------------
//               a rival has a higher rank, a rival without a rank persists,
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
// A node cannot distinguish its own dropout from the failure of the others, so a split link has a holder on
// each side, and the address is not a lock. When two holders hear each other again, they exchange
// their ranks (`rankOf`), and the one that has the clients stays. They overlap for at most 1.5
// seconds, or for the lifetime of the address if one agent hangs.
//
// A rival without a rank is a foreign machine, a node whose agent is away, or an agent of 0.3.0. That
// agent yields immediately to a lower MAC address, and to any other after three claims. A holder with
// recent clients outlasts it. Any other holder may be the one that was cut off, and gives way.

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
/** The claims after which a holder yields to a rival without a rank. */
const contestedClaimsMax = { idle: 2, busy: 5 }
/** A holder is busy for this long after a client's packet. */
const busyMs = 1_500
/**
 * An announcement follows a claim by this time, in which a rival can answer. A node that returns from
 * a dropout would otherwise attract the rival's clients, and its kernel would reset their connections.
 */
const announceDelayMs = 20
/** A rank has one bit for whether the holder has served, and an age of up to nine days. */
export const rankBytes = 3
const ageUnitMs = 100
const ageMax = 2 ** (8 * rankBytes - 1) - 1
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
  | { readonly type: 'rank'; readonly mac: string; readonly rank: number; readonly nowMs: number }
  /** Another machine has sent an IP packet to the address on this node. */
  | { readonly type: 'client'; readonly nowMs: number }
  /** The kernel no longer has the address, or has refused to add it. */
  | { readonly type: 'lost'; readonly nowMs: number }

export type ElectionEffect =
  /** Asks which machine has the address. Without `to`, the probe goes to all machines on the link. */
  | { readonly type: 'probe'; readonly to?: string }
  | { readonly type: 'announce' | ElectionMessage }
  | { readonly type: 'rank'; readonly rank: number }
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
  /** Whether the next tick is for an announcement instead of a claim. */
  isAnnouncing: boolean
  readonly heldSinceMs: number
  firstClientAtMs: number | undefined
  lastClientAtMs: number
  /** Whether there were clients at the last uncontested claim. Later ones may be the rival's. */
  isBusy: boolean
  contest: Contest | undefined
}

/** Lasts from a rival's first packet until a claim goes unanswered. */
interface Contest {
  /** The rank is fixed, so that both holders compare the same two numbers. */
  readonly rank: number
  hasRivalRank: boolean
  /** Whether a rival has been heard since the last claim. */
  isRivalHeard: boolean
  claimCount: number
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
    this.#role = start.isHeld ? holderAt(nowMs, -Infinity) : this.#candidateAt(nowMs)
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
      case 'rank':
      case 'client':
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
        return role.isAnnouncing ? announce(role, nowMs) : this.#claim(role, nowMs)
      case 'client':
        role.firstClientAtMs ??= nowMs
        role.lastClientAtMs = nowMs
        return []
      case 'answer':
      case 'claim': {
        // A rank is a probe, which the rival's kernel answers. Only the first answer gets a response.
        const isKnown = role.contest !== undefined && event.type === 'answer'
        const { rank } = noteRival(role, nowMs)
        return isKnown ? [] : [{ type: 'rank', rank }]
      }
      case 'rank': {
        const contest = noteRival(role, nowMs)
        const { rank } = contest
        contest.hasRivalRank = true
        const hasLost = event.rank === rank ? event.mac < this.#mac : event.rank > rank
        return [{ type: 'rank', rank }, ...(hasLost ? this.#yield(nowMs) : [])]
      }
      case 'release':
        if (role.contest !== undefined) {
          // An older agent has yielded to the MAC address. It gets time to take the address back.
          if (!role.contest.hasRivalRank && !role.isBusy)
            return this.#yield(nowMs, reserveProbeCount)
          role.contest.isRivalHeard = false
        }
        // The clients may have learned the MAC address of the rival that has just yielded.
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
    const { contest } = role
    if (contest?.isRivalHeard === true) {
      contest.isRivalHeard = false
      contest.claimCount += 1
      if (contest.claimCount >= contestedClaimsMax[role.isBusy ? 'busy' : 'idle'])
        return this.#yield(nowMs)
    } else if (contest !== undefined) {
      role.contest = undefined
      role.announcementsLeft = announcementCount
    }
    if (role.contest === undefined) role.isBusy = nowMs - role.lastClientAtMs < busyMs
    const effects: ElectionEffect[] = []
    if (nowMs - role.renewedAtMs > renewMs - claimMs / 2) {
      role.renewedAtMs = nowMs
      effects.push({ type: 'hold' })
    }
    role.isAnnouncing = role.announcementsLeft > 0 || nowMs - role.announcedAtMs >= reannounceMs
    role.wakeAtMs = nowMs + (role.isAnnouncing ? announceDelayMs : claimMs)
    effects.push({ type: 'claim' })
    return this.#isReserve ? [...effects, { type: 'offer' }] : effects
  }

  #yield(nowMs: number, extraProbeCount = 0): readonly ElectionEffect[] {
    this.#role = { ...this.#candidateAt(nowMs), probesLeft: unansweredMax + extraProbeCount }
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

function announce(role: Holder, nowMs: number): readonly ElectionEffect[] {
  role.isAnnouncing = false
  role.wakeAtMs = nowMs + claimMs - announceDelayMs
  if (role.contest !== undefined) return []
  role.announcementsLeft = Math.max(0, role.announcementsLeft - 1)
  role.announcedAtMs = nowMs
  return [{ type: 'announce' }]
}

function noteRival(role: Holder, nowMs: number): Contest {
  role.contest ??= {
    rank: rankOf(role, nowMs),
    hasRivalRank: false,
    isRivalHeard: true,
    claimCount: 0,
  }
  role.contest.isRivalHeard = true
  return role.contest
}

/**
 * The holder to which clients have moved last has the highest rank. A node that took the address while
 * it was cut off has seen no client, and ranks below all that have. Among those without a client, the
 * earliest holder wins, because it may have idle connections from before a restart of its agent.
 */
function rankOf({ firstClientAtMs, heldSinceMs }: Holder, nowMs: number): number {
  const ageOf = (atMs: number): number => Math.min(ageMax, Math.floor((nowMs - atMs) / ageUnitMs))
  return firstClientAtMs === undefined
    ? ageOf(heldSinceMs)
    : 2 * ageMax + 1 - ageOf(firstClientAtMs)
}

/** Returns a holder whose first ticks renew and announce the address. */
function holderAt(nowMs: number, heldSinceMs = nowMs): Holder {
  return {
    type: 'holder',
    wakeAtMs: nowMs,
    renewedAtMs: nowMs - renewMs,
    announcedAtMs: nowMs,
    announcementsLeft: announcementCount,
    isAnnouncing: false,
    heldSinceMs,
    firstClientAtMs: undefined,
    lastClientAtMs: -Infinity,
    isBusy: false,
    contest: undefined,
  }
}
