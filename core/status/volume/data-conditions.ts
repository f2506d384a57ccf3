// Reports data that has lost its identity, directories that were replaced, and data that was set aside.

import { shellWord } from '../../base/shell-word.ts'
import { isOutOfUse, usedPlaces, volumeUses } from '../../control/volume/volume-uses.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { lossTexts } from '../../object/volume/data-report.ts'
import { divergedSuffix, type SetAsideCause } from '../../object/volume/destruction.ts'
import type { View } from '../../store/view.ts'
import { dataOn, newerHolder, type SetAsideVolume, setAsideOn } from '../../store/volume-data.ts'
import { groupOn, groupsOf, nameOfNode } from '../../store/volume-groups.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { formatBytes } from '../wording.ts'
import { lossId } from './group-facts.ts'
import { recoveryAdvice } from './recovery-advice.ts'

/** Each text follows "NAME on NODE". */
const causeTexts: Readonly<Record<SetAsideCause, (from: string) => string>> = {
  diverged: (from) =>
    `was set aside after a failover, a forced move or a restore of ${from}. It may contain changes that exist nowhere else.`,
  replaced: (from) =>
    `is the last copy from before ${from} was replaced or restored. It may contain changes that exist nowhere else.`,
  shrunk: (from) =>
    `is the last copy from before ${from} shrank drastically or was emptied, so a program may have deleted its data. Skep keeps this copy for a week.`,
  unconfirmed: (from) =>
    `is a copy of ${from} that was kept, because the primary could not confirm that it has the data.`,
  restored: (from) => `holds the files that ${from} had before a restore.`,
}

export function findDataConditions(
  view: View,
  { nowMs }: StatusContext,
): readonly FoundCondition[] {
  return view
    .all('node')
    .flatMap((node) => [
      ...(node.status.state === 'down' ? [] : lostData(view, node, nowMs)),
      ...replacedData(node),
      ...awaitedDisks(view, node),
      ...setAsideOn(view, node.id).map((volume) => setAsideData(view, volume)),
    ])
}

function lostData(view: View, node: Node, nowMs: number): readonly FoundCondition[] {
  const { id: nodeId } = node
  const grouped = view.groupsOfNode(nodeId).flatMap((group) => (group.isRetired ? [] : group.names))
  const lost = (node.data ?? []).flatMap(({ name, loss }) => (loss === undefined ? [] : name))
  const uses =
    lost.length === 0 ? [] : volumeUses(view, [nodeId]).filter((use) => use.nodeId === nodeId)
  const used = lost.filter((name) => uses.some(({ names }) => names.includes(name)))
  return [...new Set([...grouped, ...used])].flatMap((name) => {
    const isMoving = groupOn(view, nodeId, [name])?.move !== undefined
    const loss =
      !isMoving && newerHolder(view, { nodeId, name }) ? 'moved' : dataOn(view, nodeId, name)?.loss
    if (loss === undefined) return []
    return {
      id: lossId(nodeId, name),
      kind: 'volume-data',
      subject: name,
      nodeId,
      title: `${name} does not have its data on ${nodeName(node)}`,
      message: `${name} on ${nodeName(node)} ${lossTexts[loss]}.`,
      help: recoveryAdvice(view, { nodeId, name, nowMs }),
      sinceMs: node.updatedAtMs,
      isUrgent: used.includes(name),
      ...(!used.includes(name) &&
        isOutOfUse(view, nodeId, name) && {
          isNote: true,
          help: `No service uses it any more. If you no longer need it, DELETE its record with "agent volume rm -f ${shellWord(name)}".`,
        }),
      follows: [],
    }
  })
}

function replacedData(node: Node): readonly FoundCondition[] {
  return (node.data ?? [])
    .filter(({ wasReplaced }) => wasReplaced === true)
    .map(({ name }) => ({
      id: `${lossId(node.id, name)}:replaced`,
      kind: 'volume-data',
      subject: name,
      title: `${name} was replaced`,
      message: `${name} on ${nodeName(node)} was recently replaced by another directory. Skep uses the new directory, because the old one had no copies or backups.`,
      sinceMs: node.updatedAtMs,
      isUrgent: false,
      follows: [],
      isNote: true,
    }))
}

/** A node gives up a volume only after it has seen the volume's disk again. */
function awaitedDisks(view: View, node: Node): readonly FoundCondition[] {
  return view
    .spreadGroups()
    .filter(({ dropIds }) => dropIds?.includes(node.id))
    .flatMap(({ names }) => names)
    .filter((name) => dataOn(view, node.id, name)?.loss === 'unmounted')
    .map((name) => ({
      id: `${lossId(node.id, name)}:awaited`,
      kind: 'volume-data',
      subject: name,
      title: `${name} has old data on a missing disk`,
      message: `${name} has old data on a disk of ${nodeName(node)} that is not mounted, so that node cannot hold the volume.`,
      help: formatChoices([
        'Mount the disk.',
        `If the disk is permanently lost, run "agent volume accept --node ${shellWord(nodeName(node))} ${shellWord(name)}".`,
      ]),
      sinceMs: node.updatedAtMs,
      isUrgent: false,
      follows: [],
      isNote: true,
    }))
}

function setAsideData(
  view: View,
  { nodeId, name, from, cause, weightBytes, sinceMs }: SetAsideVolume,
): FoundCondition {
  const node = nameOfNode(view, nodeId)
  // Unlike a forced move, a failover rules out that the node has run its tasks again in the meantime.
  const isRedundant = groupsOf(view, from).some(
    ({ id, lastMove }) =>
      lastMove?.cause === 'failover' &&
      lastMove.fromNodeId === nodeId &&
      name === `${from}_${divergedSuffix({ id }, lastMove.losslessEpoch)}`,
  )
  const text = isRedundant
    ? `holds ${from} as it was when ${node} shut down. The failover has kept all of that data.`
    : causeTexts[cause](from)
  const selector = usedPlaces(view, from).length > 1 ? `--node ${shellWord(node)} ` : ''
  const restore = `agent volume restore ${selector}--from ${shellWord(name)}`
  const size = weightBytes === undefined ? '' : ` Its size is about ${formatBytes(weightBytes)}.`
  return {
    id: `volume-set-aside:${nodeId}:${name}`,
    kind: 'volume-set-aside',
    subject: name,
    title: `${name} holds data that was set aside`,
    message: `${name} on ${node} ${text}${size}`,
    help: formatChoices([
      usedPlaces(view, from).some((place) => place.nodeId === nodeId)
        ? `To use these files again, run "${restore} ${shellWord(from)}". The current files are then set aside.`
        : `To get these files as an ordinary volume on ${node}, run "${restore} NEW_VOLUME".`,
      `If you no longer need these files, DELETE them: "agent volume discard --node ${shellWord(node)} ${shellWord(name)}".`,
    ]),
    sinceMs,
    isUrgent: false,
    follows: [],
    isNote: cause === 'restored' || isRedundant,
  }
}
