// Handles the two requests that `agent status` needs to be truthful on every node.
//
//   manager --status.leader---> leader    which nodes has this leader not heard from yet?
//   worker  --status.verdict--> manager   is the cluster healthy?
//
// An older agent rejects both requests with `unimplemented`.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { nonVoterIdsOf } from '../../core/dispatch/members.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { nodeOfMember } from '../../core/object/node.ts'
import { isUp } from '../../core/object/task.ts'
import type { LeaderReport, Verdict } from '../../core/status/condition.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { count, flag, id, list, optional, shown, struct } from '../../net/wire/check.ts'
import { createAllowance } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'

type Machine = Pick<
  ManagerMachine,
  'isReady' | 'view' | 'raft' | 'incarnationOf' | 'sessionAgeMs' | 'isLocked'
>

export interface StatusServiceOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request'>
  /** Returns the manager's state machine, or undefined if this node is not a manager. */
  readonly machine: () => Machine | undefined
  /** Returns the manager that holds this node's session. */
  readonly gateway: () => NodeId | undefined
  /** Computes the verdict for a worker on this manager. */
  readonly judge: (workerId: NodeId) => Promise<Verdict>
  readonly clock: Pick<Clock, 'steadyMs' | 'sleep'>
}

export interface StatusService {
  /** Asks the leader what it knows beyond the cluster state. Never throws a `CodedError`. */
  readonly leaderReport: () => Promise<LeaderReport>
  /**
   * Asks this node's manager for its verdict. Resolves to undefined if the manager is too old to
   * give one. Throws `unavailable`, `timeout` or the manager's error.
   */
  readonly verdict: () => Promise<Verdict | undefined>
  readonly handlers: Pick<PeerHandlers, 'requests'>
}

type Report = Omit<Extract<LeaderReport, { readonly type: 'report' }>, 'type'>

/** An agent needs about 100 ms after opening its session to report a missing container. */
const settleMs = 1_000
const reportMsMax = settleMs + 3_000
/** A manager without a leader needs up to 8 s for its verdict. The CLI waits for 20 s. */
const verdictMsMax = 15_000
/** Verdicts are rate-limited for each node, because each one scans all tasks. */
const verdictsOfNode = { most: 100, perMinute: 600 }
/** A node that exceeds the rate is slowed down, so that a polling script gets no false alarm. */
const throttle = { pauseMs: 100, pausesMax: 20 }
const nodesMax = 100_000

const readReport = struct<Report>('report', {
  awaitedIds: list(id<NodeId>, nodesMax),
  learnerIds: list(id<NodeId>, nodesMax),
  lockedIds: optional(list(id<NodeId>, nodesMax)),
})

const readVerdict = struct<Verdict>('verdict', {
  kinds: list(shown(64), limits.conditionsMax),
  problemCount: count(),
  isUrgent: flag,
  transitionCount: count(),
})

export function createStatusService(options: StatusServiceOptions): StatusService {
  const { ownId, peers, machine, gateway, judge, clock } = options
  const mayJudge = createAllowance(clock, verdictsOfNode)
  const settle = createSettler(clock)
  const ownReport = async (): Promise<Report> => {
    await settle(leading(machine()))
    return reportOf(leading(machine()))
  }
  return {
    leaderReport: async () => {
      const leaderId = machine()?.raft.leaderId
      if (leaderId === undefined) return { type: 'failed' }
      const leader = nodeOfMember(leaderId)
      try {
        if (leader === ownId) return { type: 'report', ...(await ownReport()) }
        const reply = await peers.request(leader, 'status.leader', {}, { timeoutMs: reportMsMax })
        return { type: 'report', ...readReport(reply) }
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        return { type: error.code === 'unimplemented' ? 'unsupported' : 'failed' }
      }
    },
    verdict: async () => {
      const manager = gateway()
      if (manager === undefined || manager === ownId) {
        throw new CodedError('unavailable', 'this node is not connected to another manager')
      }
      try {
        const timeoutMs = verdictMsMax
        return readVerdict(await peers.request(manager, 'status.verdict', {}, { timeoutMs }))
      } catch (error) {
        if (hasCode(error, 'unimplemented')) return undefined
        throw error
      }
    },
    handlers: {
      requests: {
        'status.leader': { from: ['manager'], handle: ownReport },
        'status.verdict': {
          from: ['manager', 'worker'],
          handle: async ({ nodeId }) => {
            for (let pauses = 0; !mayJudge(nodeId); pauses++) {
              if (pauses === throttle.pausesMax) {
                const text = `this node asks for the status more than ${verdictsOfNode.perMinute} times per minute`
                throw new CodedError('resource-exhausted', text)
              }
              await clock.sleep(throttle.pauseMs)
            }
            return await judge(nodeId)
          },
        },
      },
    },
  }
}

/** Throws `no-leader` unless this manager is the leader. */
function leading(machine: Machine | undefined): Machine {
  if (machine?.isReady === true) return machine
  throw new CodedError('no-leader', 'this node is not the leader')
}

function reportOf(machine: Machine): Report {
  const nodes = machine.view.all('node')
  const awaited = nodes.filter((node) => machine.incarnationOf(node.id) === undefined)
  return {
    awaitedIds: awaited.map((node) => node.id),
    learnerIds: nonVoterIdsOf(machine.view, machine.raft.membership),
    lockedIds: nodes.map((node) => node.id).filter((nodeId) => machine.isLocked(nodeId)),
  }
}

/**
 * Returns a function that waits until every agent has had time to check its containers. An agent
 * opens its session before that check, so after a power cut its tasks briefly still count as
 * running. The function waits only once for each run of an agent.
 */
function createSettler(clock: StatusServiceOptions['clock']): (machine: Machine) => Promise<void> {
  let settledAtMs: ReadonlyMap<string, number> = new Map()
  return async (machine) => {
    const nowMs = clock.steadyMs()
    const runs = machine.view.all('node').flatMap((node) => {
      const incarnation = machine.incarnationOf(node.id)
      if (incarnation === undefined) return []
      const key = `${node.id} ${incarnation}`
      const hasTasks = (): boolean => machine.view.tasksOfNode(node.id).some(isUp)
      const leftMs = settleMs - machine.sessionAgeMs(node.id)
      return [[key, settledAtMs.get(key) ?? nowMs + (hasTasks() ? leftMs : 0)] as const]
    })
    settledAtMs = new Map(runs)
    const waitMs = runs.reduce((most, [, atMs]) => Math.max(most, atMs - nowMs), 0)
    if (waitMs > 0) await clock.sleep(waitMs)
  }
}
