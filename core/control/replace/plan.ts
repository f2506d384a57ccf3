// Checks whether one node may replace another, and lists the volumes that it must restore.

import { CodedError } from '../../base/error.ts'
import { lookUp } from '../../base/look-up.ts'
import { dayMs } from '../../base/time.ts'
import { supports } from '../../object/agent-capability.ts'
import { isRestarting } from '../../object/agent-restart.ts'
import { type Node, nodeName } from '../../object/node.ts'
import {
  continueAdvice,
  type FormerNode,
  type FormerVolume,
  isReplacing,
  type NodePair,
} from '../../object/node-replacement.ts'
import { isOneOff } from '../../object/one-off.ts'
import { isGlobal } from '../../object/service.ts'
import { isWanted, type Task } from '../../object/task.ts'
import { backupScheduleLabel, backupTargetLabel } from '../../object/volume/storage-labels.ts'
import { describeVolume, serviceOfSlot } from '../../object/volume/volume.ts'
import { trialTask } from '../../schedule/placement-check.ts'
import { successorOf, volumesOn } from '../../schedule/volumes.ts'
import { matchesNode, parseConstraints } from '../../spec/constraint.ts'
import { labelsOfVolume } from '../../spec/lifted-labels.ts'
import type { View } from '../../store/view.ts'
import { isUsedOn } from '../volume/volume-uses.ts'
import { formerNodeOf } from './former-node.ts'

export interface ReplacementPlan {
  readonly old: FormerNode
  readonly node: Node
  readonly volumes: readonly PlannedVolume[]
}

export interface PlannedVolume extends FormerVolume {
  /** Differs from `name` if the mount has a template such as {{.Node.Hostname}}. */
  readonly newName: string
  /** A task on the new node, with the labels of the volume's backups. Absent if no service mounts it. */
  readonly task: Task | undefined
}

/** Throws `not-found` or `failed-precondition`. */
export function planReplacement(view: View, { oldId, newId }: NodePair): ReplacementPlan {
  const [old, node] = [formerNodeOf(view, oldId), view.get('node', newId)]
  if (node === undefined) throw new CodedError('not-found', `node ${newId} not found`)
  if (old === undefined) {
    const text = `node ${oldId} is gone or has already been replaced; if "agent status" shows an unfinished replacement, end it with --cancel`
    throw new CodedError('not-found', text)
  }
  const fault = oldFault(view, old, node) ?? newFault(view, old, node)
  if (fault !== undefined)
    throw new CodedError(
      'failed-precondition',
      `${nodeName(node)} cannot replace ${old.hostname}: ${fault}`,
    )
  const mounts = mountsOf(view, old, node)
  const volumes = old.volumes
    .filter(({ name }) => !hasOriginal(view, { oldId, newId }, name))
    .map((volume) => {
      const users = mounts.filter(({ name }) => name === volume.name)
      const withLabel = (label: string): Mounted | undefined =>
        users.find(({ task }) => task.serviceLabels[label])
      const user = withLabel(backupScheduleLabel) ?? withLabel(backupTargetLabel) ?? users[0]
      // An anonymous volume ends with the node's ID, also while no service mounts it.
      const newName = user?.newName ?? volume.name.replace(new RegExp(`\\.${oldId}$`), `.${newId}`)
      return { ...volume, newName, task: user?.task }
    })
  return { old, node, volumes }
}

/** Throws `failed-precondition` if the new node seems to have work of its own. */
export function requireUnused(
  view: View,
  { old, node }: Pick<ReplacementPlan, 'old' | 'node'>,
  nowMs: number,
): void {
  const sign = signOfUse(view, old, node, nowMs)
  if (sign === undefined) return
  const text = `${nodeName(node)} seems to be in use, because ${sign}; check both names, or add --force to stop its tasks and set its data aside`
  throw new CodedError('failed-precondition', text)
}

/** Returns the new node with the ID, host name and labels of the old node, for templates and constraints. */
export function asFormer(node: Node, { id, hostname, labels }: FormerNode): Node {
  const description = node.description && { description: { ...node.description, hostname } }
  return { ...node, id, spec: { ...node.spec, labels }, ...description }
}

function oldFault(view: View, { id }: FormerNode, node: Node): string | undefined {
  const old = view.get('node', id)
  if (old === undefined) return undefined
  if (id === node.id)
    return 'both names mean the same node; name the lost node first, and then the new node'
  if (old.status.state !== 'down' || isRestarting(old)) {
    return node.status.state === 'down'
      ? 'the names seem to be swapped; name the lost node first, and then the new node'
      : 'the old node is not down, so its data may be newer than its backups; drain it, back up its volumes, switch it off, and wait until "agent node ls" shows it as Down'
  }
  if (old.spec.role === 'manager')
    return `the old node is a manager; first run "agent node demote ${id}"`
  if (old.keptStacks !== undefined)
    return `the restored cluster state lacks its stack ${old.keptStacks.join(', ')}, and so does not know its volumes; first deploy that stack`
  if (!isReplacing(old)) return undefined
  return `the old node had not finished its own replacement; run "agent node replace ${old.replacement?.oldId} ${node.id}" instead`
}

function newFault(view: View, old: FormerNode, node: Node): string | undefined {
  const { id: newId, status, replacement } = node
  if (status.state !== 'ready')
    return `the new node is ${status.state}; wait until "agent node ls" shows it as Ready`
  if (!supports(node, 'node-replacement'))
    return 'the new node runs an older agent; first run "agent upgrade"'
  if (replacement?.isFinished === false && replacement.oldId !== old.id)
    return `the new node has begun to replace ${replacement.oldHostname}; ${continueAdvice({ oldId: replacement.oldId, newId })}`
  const rival = view
    .all('node')
    .find((each) => each.replacement?.oldId === old.id && each.status.state === 'ready')
  if (rival === undefined || isReplacing(node)) return undefined
  return `${nodeName(rival)} has begun to replace that node; ${continueAdvice({ oldId: old.id, newId: rival.id })}`
}

/**
 * Distinguishes another site's machine from a new machine that has started the application on empty
 * volumes, because its token has given it labels. Returns a clause that follows "because".
 */
function signOfUse(view: View, old: FormerNode, node: Node, nowMs: number): string | undefined {
  const joined =
    node.createdAtMs < old.lostAtMs
      ? 'joined before the old node was lost'
      : nowMs - node.createdAtMs > dayMs && 'joined more than a day ago'
  if (joined && node.spec.role === 'manager') return `it is a manager and ${joined}`
  if (node.replacement !== undefined) return `it has replaced ${node.replacement.oldHostname}`
  const volume = view.all('volume').find(({ name }) => isUsedOn(view, node.id, name))
  if (volume === undefined && !view.tasksOfNode(node.id).some(isWanted)) return undefined
  const label = Object.entries(node.spec.labels).find(
    ([key, value]) => lookUp(old.labels, key) !== value,
  )
  if (label !== undefined)
    return `it has run tasks and has the label ${label.join('=')}, which the old node lacks`
  return volume && joined
    ? `it has data in ${describeVolume(volume.name)} and ${joined}`
    : undefined
}

/** A machine that has joined again with the same disk has newer data than any backup. */
function hasOriginal(view: View, { oldId, newId }: NodePair, name: string): boolean {
  const { places = [] } = view.get('volume', name) ?? {}
  const place = places.find(({ nodeId }) => nodeId === oldId)
  return place !== undefined && successorOf(view, { places }, place)?.nodeId === newId
}

interface Mounted extends Pick<PlannedVolume, 'name' | 'newName'> {
  readonly task: Task
}

/** Returns the mounts of the old node's global services, in the order in which their schedules apply. */
function mountsOf(view: View, old: FormerNode, node: Node): readonly Mounted[] {
  const before = view.get('node', old.id) ?? asFormer(node, old)
  const writers = old.volumes.flatMap(({ slots }) => slots.map(serviceOfSlot))
  return view
    .all('service')
    .filter(({ spec }) => isGlobal(spec.mode) && !isOneOff(spec.labels))
    .filter(
      ({ spec: { name, task } }) =>
        writers.includes(name) ||
        matchesNode(parseConstraints(task.placement?.constraints ?? []), before),
    )
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
    .flatMap((service) => {
      const trial = { ...trialTask(service.spec, service), nodeId: node.id }
      const { container } = trial.spec
      return (container.mounts ?? []).flatMap((mount) => {
        const single = {
          ...trial,
          spec: { ...trial.spec, container: { ...container, mounts: [mount] } },
        }
        const [name, newName] = [before, node].map(
          (each) => volumesOn(each, { ...single, nodeId: each.id })[0]?.name,
        )
        const task = { ...trial, serviceLabels: labelsOfVolume(trial.serviceLabels, [mount]) }
        return name === undefined || newName === undefined ? [] : { name, newName, task }
      })
    })
}
