// Implements the commands of a node's replacement (core/object/node-replacement.ts). Each command repeats
// the checks, because the old node may return at any time.

import { CodedError } from '../base/error.ts'
import { passHolds } from '../control/fleet/records.ts'
import { forgetRemoved } from '../control/replace/former-node.ts'
import {
  asFormer,
  planReplacement,
  type ReplacementPlan,
  requireUnused,
} from '../control/replace/plan.ts'
import { takeOver } from '../control/replace/take-over.ts'
import { isFrozenOn } from '../control/version/node-version.ts'
import { isUsedOn } from '../control/volume/volume-uses.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { nodeName } from '../object/node.ts'
import {
  isReplacing,
  type NodePair,
  type NodeReplacement,
  type ReplacementCommand,
} from '../object/node-replacement.ts'
import { isOneOff } from '../object/one-off.ts'
import { volumeCommand } from '../object/volume/backup-commands.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import { nodeSelector } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import type { CommandAnswer } from './command.ts'
import { removeNode } from './node.ts'

type Of<Type> = Extract<ReplacementCommand, { readonly type: Type }>

/** Begins a replacement, or records its progress. */
export function advanceReplacement(draft: Draft, command: Of<'node.replace'>): CommandAnswer {
  const { restored, isForced } = command
  const { old, node } = planReplacement(draft, command)
  const begun = restored || isReplacing(node) ? requireBegun(draft, command).replacement : undefined
  if (begun === undefined && !isForced) requireUnused(draft, { old, node }, draft.nowMs)
  requireCapability(draft, 'node-replacement')
  const others = (begun?.restored ?? []).filter(({ name }) => name !== restored?.name)
  const replacement: NodeReplacement = {
    oldId: old.id,
    oldHostname: old.hostname,
    startedAtMs: begun?.startedAtMs ?? draft.nowMs,
    isFinished: false,
    restored: restored === undefined ? others : [...others, restored],
  }
  draft.put<Node>({ ...node, spec: { ...node.spec, availability: 'drain' }, replacement })
  return { id: node.id, warnings: [] }
}

/** One log entry makes all changes, so the two nodes never have the same labels at the same time. */
export function finishReplacement(draft: Draft, command: Of<'node.replace-finish'>): CommandAnswer {
  const { replacement } = requireBegun(draft, command)
  const plan = planReplacement(draft, command)
  const { old, node, volumes } = plan
  if (draft.get('node', old.id) !== undefined)
    removeNode(draft, { type: 'node.remove', id: old.id, force: false })
  forgetRemoved(draft, old.id)
  for (const volume of volumes)
    if (replacement.restored.some(({ name }) => name === volume.newName))
      takeOver(draft, command, volume)
  // These tasks ran on other data. Without them, the jobs run again, and the services wait for the jobs.
  for (const { id, slot, serviceLabels } of draft.tasksOfNode(node.id))
    if (slot === 0 && !isOneOff(serviceLabels)) draft.remove('task', id)
  passHolds(draft, old.id, node.id)
  const next = draft.put<Node>({
    ...node,
    spec: { ...node.spec, labels: { ...node.spec.labels, ...old.labels }, availability: 'active' },
    backupName: old.backupName,
    replacement: { ...replacement, isFinished: true },
  })
  const restored = draft
    .all('service')
    .find((each) => each.hold?.isRestored && isFrozenOn(each, node.id))?.spec.labels[namespaceLabel]
  const ofRestore = `Node ${nodeName(node)} does not start stack ${restored} yet, because the restored cluster state may be older than its data. Deploy the latest files of the stack.`
  const warnings = [
    ...remainingWork(draft, { ...plan, node: next }),
    ...(restored ? [ofRestore] : []),
  ]
  return { id: node.id, warnings }
}

export function cancelReplacement(draft: Draft, command: Of<'node.replace-cancel'>): CommandAnswer {
  const known = draft.get('node', command.newId)
  if (known?.spec.availability === 'drain' && known.replacement === undefined)
    return { id: known.id, warnings: ['No replacement was in progress.'] }
  const { replacement, ...node } = requireBegun(draft, command)
  draft.put<Node>(node)
  const warnings = replacement.restored.map(
    ({ name }) =>
      `The data of ${replacement.oldHostname} is still in ${describeVolume(name)}. Before you activate the node, remove that data, or put the previous files back with "${volumeCommand('restore --undo', name, nodeSelector(draft, node))}".`,
  )
  return { id: node.id, warnings }
}

/** Returns the new node. Throws `failed-precondition` unless its replacement is unfinished. */
export function requireBegun(
  view: View,
  { oldId, newId }: NodePair,
): Node & { readonly replacement: NodeReplacement } {
  const node = view.get('node', newId)
  if (node?.replacement?.oldId === oldId && isReplacing(node))
    return { ...node, replacement: node.replacement }
  const text = `node ${newId} has no unfinished replacement of node ${oldId}; see "agent status"`
  throw new CodedError('failed-precondition', text)
}

function remainingWork(view: View, { old, node, volumes }: ReplacementPlan): readonly string[] {
  const left = view.all('volume').filter(({ name }) => isUsedOn(view, old.id, name))
  const excluded = view.all('service').filter(({ spec }) => {
    const constraints = parseConstraints(spec.task.placement?.constraints ?? [])
    return matchesNode(constraints, asFormer(node, old)) && !matchesNode(constraints, node)
  })
  return [
    ...left.map(
      ({ name }) =>
        `A replicated service used ${describeVolume(name)} on ${old.hostname}, and waits for that data. "agent status" lists the ways to recover it. If it has a backup but no copy, run "${volumeCommand('restore', name, node.id)}".`,
    ),
    ...excluded.map(
      ({ spec }) =>
        `A constraint of ${spec.name} selects the old node by its name or ID. Change the constraint to run the service on the new node.`,
    ),
    ...volumes
      .filter(({ name, newName }) => name !== newName)
      .map(
        ({ name, newName }) =>
          `The name of ${describeVolume(name)} is now ${newName}, which has no backups yet. Run "${volumeCommand('backup', newName)}".`,
      ),
  ]
}
