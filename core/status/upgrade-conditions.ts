// Reports an upgrade of the agents that is running, waiting or paused, and the nodes that a finished
// upgrade has left behind.

import { shellWord } from '../base/shell-word.ts'
import { minuteMs } from '../base/time.ts'
import { hasMissedWindows } from '../control/upgrade/upgrade-window.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition } from './condition.ts'
import {
  crashNotes,
  currentUpgrade,
  failedNames,
  nameOfNode,
  nounOf,
  pauseChoices,
  upgradeProgress,
} from './upgrade-progress.ts'
import { formatNames } from './wording.ts'

/** A manager is briefly unreachable after every restart and election. */
const blockedMsMax = 5 * minuteMs

export function findUpgradeConditions(view: View): readonly FoundCondition[] {
  const upgrade = currentUpgrade(view)
  if (upgrade === undefined) return []
  const { failures, blocked, turns } = upgrade
  const [first] = failures
  const noun = nounOf(upgrade)
  const common = { kind: 'upgrade', subject: 'the upgrade', isUrgent: false, follows: [] } as const
  if (first !== undefined) {
    const { nodeId, reason, sinceMs, isRolledBack } = first
    const name = nameOfNode(view, nodeId)
    const names = failedNames(view, upgrade)
    const place = names.length === 1 ? name : `${formatNames(names)}. It first failed on ${name}`
    const title = `The ${noun} of the agents is paused`
    return [
      {
        ...common,
        id: 'upgrade:paused',
        nodeId,
        title,
        message: `${title}, because it failed on ${place}${isRolledBack ? ', which was rolled back' : ''}: ${reason}`,
        sinceMs,
        help: formatChoices([...pauseChoices(upgrade, names), "The node's log has the details:"]),
        command: `agent node logs ${shellWord(name)}`,
      },
    ]
  }
  if (blocked === undefined && turns.length === 0) return []
  return [
    {
      ...common,
      id: 'upgrade:unfinished',
      title: `The ${noun} of the agents is ${blocked === undefined ? 'in progress' : 'waiting for a manager'}`,
      message: upgradeProgress(view).Message,
      sinceMs: blocked?.sinceMs ?? upgrade.updatedAtMs,
      // The controller pauses the upgrade when a turn takes too long.
      expectedUntilMs: blocked === undefined ? Infinity : blocked.sinceMs + blockedMsMax,
      command: 'agent upgrade',
    },
  ]
}

/** Names the nodes that have crashed since the last upgrade, and those that it has left out. */
export function upgradeNotes(view: View): readonly string[] {
  const upgrade = currentUpgrade(view)
  if (upgrade === undefined) return []
  const hasBuild = (id: string): boolean => {
    const { agentVersion, agentCommit } = view.get('node', id)?.description ?? {}
    return upgrade.files.some(
      ({ version, commit }) => version === agentVersion && commit === agentCommit,
    )
  }
  const names = upgradeProgress(view)
    .Nodes.filter(
      ({ ID, State }) =>
        State === 'postponed' || ((State === 'unable' || State === 'skipped') && !hasBuild(ID)),
    )
    .map(({ Hostname }) => Hostname)
  const late = view
    .all('node')
    .flatMap((node) => (hasMissedWindows(upgrade, node) ? nodeName(node) : []))
  const notes = [...crashNotes(view, upgrade)]
  if (late.length > 0)
    notes.push(
      `The last ${nounOf(upgrade)} keeps missing the update window of ${formatNames(late.sort())}. Choose a time at which the node is online, or run "agent upgrade --resume --now".`,
    )
  if (names.length === 0 || upgrade.isCancelled) return notes
  return [
    ...notes,
    `The last ${nounOf(upgrade)} has left out ${formatNames(names)}. Run "agent upgrade" to see why.`,
  ]
}
