// Assembles the two components with which a node takes part in upgrades: the store for executables
// (agent/upgrade/files), and the follower of the leader's orders (agent/upgrade).

import { parseBug } from '../../core/base/bugs.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import { type NodeDescription, nodeName } from '../../core/object/node.ts'
import { upgradeId } from '../../core/object/upgrade.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Trust } from '../keys/trust.ts'
import { type AgentFiles, createAgentFiles } from '../upgrade/files/agent-files.ts'
import { NodeUpgrades } from '../upgrade/node-upgrades.ts'
import type { SessionClient } from '../worker/session-client.ts'
import type { NodeOptions } from './node-options.ts'
import type { NodeWorker } from './node-worker.ts'

export interface UpgradeSurroundings {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'managers'>
  readonly peers: Peers
  readonly session: Pick<SessionClient, 'isOpen' | 'renew'>
  readonly worker: Pick<NodeWorker, 'host' | 'description'>
  /** Returns the cluster state if a manager is running on this node. */
  readonly view: () => View | undefined
  readonly hasManagerKeys: () => boolean
  readonly isLocked: () => boolean
  readonly trouble: () => string | undefined
}

export interface UpgradeParts {
  readonly files: AgentFiles
  readonly start: () => void
  readonly assign: (assignments: Assignments) => void
  readonly follow: (applied: readonly Applied[]) => void
  /** Completes the description that the node sends to open a session. */
  readonly describe: (description: NodeDescription) => NodeDescription
  readonly close: () => Promise<void>
}

export function createUpgradeParts(options: NodeOptions, node: UpgradeSurroundings): UpgradeParts {
  const { installation, traffic, clock, log, bugs } = options
  const { session } = node
  const files = createFiles(options, node)
  const upgrades =
    installation &&
    new NodeUpgrades({
      installation,
      files,
      hasSession: () => session.isOpen,
      fault: () => faultOf(node) ?? traffic.fault,
      trafficFailure: () => traffic.failure,
      isLocked: node.isLocked,
      onChange: () => session.renew(),
      clock,
      log,
      bugs,
      ownBugs: () => bugs.seen,
      clusterBugs: () =>
        (node.view()?.all('node') ?? [])
          .flatMap(({ description }) => description?.findings ?? [])
          .flatMap(({ text }) => parseBug(text)?.subject ?? []),
    })
  return {
    files,
    start: () => upgrades?.start(),
    assign: (assignments) => {
      upgrades?.assign(assignments)
      // Every start, unlock, promotion and demotion is followed by a new session.
      if (assignments.isComplete) files.refresh()
    },
    follow: (applied) => {
      if (applied.some(({ after }) => after?.kind === 'upgrade')) files.refresh()
    },
    describe: (description) => withProblem(upgrades?.describe(description) ?? description, files),
    close: async () => {
      upgrades?.close()
      await files.close()
    },
  }
}

function createFiles(
  { stateDirectory, clock, log, bugs }: NodeOptions,
  { ownId, trust, peers, session, worker, view, hasManagerKeys }: UpgradeSurroundings,
): AgentFiles {
  return createAgentFiles({
    ownId,
    stateDirectory,
    peers,
    managers: () => trust.managers().map(({ id }) => id),
    nameOf: (id) =>
      (id === ownId && worker.description.templateNode().hostname) ||
      nodeName(view()?.get('node', id) ?? { id }),
    wanted: () => {
      if (!hasManagerKeys()) return []
      const state = view()
      // A manager that is locked or is still reading its log does not know which files are needed.
      if (state?.cluster() === undefined || !session.isOpen) return undefined
      return state.get('upgrade', upgradeId)?.files ?? []
    },
    onProblem: () => session.renew(),
    bugs,
    clock,
    log,
  })
}

/** Reports that this manager lacks a file of the upgrade, for example after a restore. */
function withProblem(description: NodeDescription, files: AgentFiles): NodeDescription {
  const problem = files.problem()
  if (problem === undefined) return description
  const finding = {
    level: 'fault',
    text: `This manager lacks an executable of the last upgrade: ${problem}`,
    remedy:
      'Run "agent upgrade FILE" with that executable again, or end the upgrade with "agent upgrade --cancel".',
  } as const
  const findings = [finding, ...(description.findings ?? [])].slice(0, limits.findingsMax)
  return { ...description, findings }
}

function faultOf({ worker, isLocked, trouble }: UpgradeSurroundings): string | undefined {
  if (isLocked()) return 'it is locked'
  if (!worker.host.hasAdopted) return 'it could not list its containers'
  return trouble() ?? worker.description.peek()?.fault
}
