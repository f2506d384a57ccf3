// Handles the two requests that `agent status` needs to be truthful on every node.
//
//   manager --status.leader---> leader    which nodes has this leader not heard from yet?
//   worker  --status.verdict--> manager   is the cluster healthy?
//
// An older agent rejects both requests with `unimplemented`.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { nodeOfMember } from '../../core/object/node.ts'
import type { LeaderReport, Verdict } from '../../core/status/condition.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { count, flag, id, list, shown, struct } from '../../net/wire/check.ts'
import { createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'

export interface StatusServiceOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request'>
  /** Returns the manager's state machine, or undefined if this node is not a manager. */
  readonly machine: () =>
    | Pick<ManagerMachine, 'isReady' | 'view' | 'raft' | 'hasSession'>
    | undefined
  /** Returns the manager that holds this node's session. */
  readonly gateway: () => NodeId | undefined
  /** Computes the verdict for a worker on this manager. */
  readonly judge: (workerId: NodeId) => Promise<Verdict>
  readonly clock: Pick<Clock, 'steadyMs'>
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

const reportMsMax = 3_000
/** A manager without a leader needs up to 8 s for its verdict. The CLI waits for 20 s. */
const verdictMsMax = 15_000
/** Verdicts are rate-limited for each node, because each one scans all tasks. */
const verdictsOfNode = { what: 'asks for the status', most: 100, perMinute: 600 }
const nodesMax = 100_000

const readReport = struct<Report>('report', {
  awaitedIds: list(id<NodeId>, nodesMax),
  learnerIds: list(id<NodeId>, nodesMax),
})

const readVerdict = struct<Verdict>('verdict', {
  kinds: list(shown(64), limits.conditionsMax),
  problemCount: count(),
  isUrgent: flag,
  transitionCount: count(),
})

export function createStatusService(options: StatusServiceOptions): StatusService {
  const { ownId, peers, machine, gateway, judge, clock } = options
  const checkVerdicts = createLimit(clock, verdictsOfNode)
  return {
    leaderReport: async () => {
      const leaderId = machine()?.raft.leaderId
      if (leaderId === undefined) return { type: 'failed' }
      const leader = nodeOfMember(leaderId)
      try {
        if (leader === ownId) return { type: 'report', ...reportOf(machine()) }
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
        'status.leader': { from: ['manager'], handle: async () => reportOf(machine()) },
        'status.verdict': {
          from: ['manager', 'worker'],
          handle: async ({ nodeId }) => {
            checkVerdicts(nodeId)
            return await judge(nodeId)
          },
        },
      },
    },
  }
}

/** Throws `no-leader` unless this manager is the leader. */
function reportOf(machine: ReturnType<StatusServiceOptions['machine']>): Report {
  if (machine?.isReady !== true) throw new CodedError('no-leader', 'this node is not the leader')
  const nodes = machine.view.all('node')
  const voters = machine.raft.membership.members.filter(({ isVoter }) => isVoter)
  const isLearner = (memberId: string | undefined): boolean =>
    memberId !== undefined && !voters.some((voter) => voter.id === memberId)
  return {
    awaitedIds: nodes.filter((node) => !machine.hasSession(node.id)).map((node) => node.id),
    learnerIds: nodes.filter(({ memberId }) => isLearner(memberId)).map((node) => node.id),
  }
}
