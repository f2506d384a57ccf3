// Reports data that lacks the copies or backups that a service asks for, although no job has failed.

import { hourMs } from '../base/time.ts'
import { nodesOfAny } from '../control/absence.ts'
import { tasksOn } from '../control/slots.ts'
import { isFrozenOn } from '../control/version/node-version.ts'
import { listNodes } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { isUp } from '../object/task.ts'
import { unadoptedVolumes } from '../object/volume/replica-volumes.ts'
import { backupScheduleLabel, copiesLabel, wantsGroup } from '../object/volume/storage-labels.ts'
import { describeVolume, staysWithData } from '../object/volume/volume.ts'
import { volumesOn } from '../schedule/volumes.ts'
import { labelsOfVolume } from '../spec/lifted-labels.ts'
import { restartCommand } from '../spec/service-advice.ts'
import type { View } from '../store/view.ts'
import { groupOn, placeOn } from '../store/volume-groups.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

type Explanation = Required<Pick<FoundCondition, 'message' | 'help'>>

export function findUnprotectedConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  return checkEach(
    view.all('service'),
    { context, describe: describeService },
    (service): FoundCondition[] => {
      const found =
        ignoredLabel(service) ??
        unadoptedData(view, service) ??
        absentData(view, service) ??
        skippedData(view, service, context) ??
        frozenData(view, service)
      if (found === undefined) return []
      return [
        {
          id: `volume:unprotected:${service.id}`,
          kind: 'volume',
          subject: service.spec.name,
          serviceId: service.id,
          title: `${service.spec.name} lacks the copies or backups that it asks for`,
          message: found.message,
          sinceMs: service.updatedAtMs,
          isUrgent: false,
          follows: [],
          help: found.help,
        },
      ]
    },
  )
}

/** Finds a label that was not lifted (core/spec/lifted-labels.ts), or that a released leader stored. */
function ignoredLabel({ spec: { name, labels, task } }: Service): Explanation | undefined {
  const { labels: ofContainer, mounts = [] } = task.container
  const places = [ofContainer, ...mounts.map(({ volume }) => volume?.labels)]
  const label = [backupScheduleLabel, copiesLabel].find(
    (each) => !labels[each] && places.some((place) => place?.[each] && place[each] !== '1'),
  )
  if (label === undefined) return undefined
  return {
    message: `${name} has the label ${label} on its container or on a volume, but the label is not in effect.`,
    help: `Run "agent service update ${name}", which applies the label or prints the reason why it is ignored.`,
  }
}

function unadoptedData(view: View, { id, spec }: Service): Explanation | undefined {
  const { name, labels } = spec
  if (!wantsGroup(labels)) return undefined
  const [volume] = view.tasksOfService(id).filter(isUp).flatMap(unadoptedVolumes)
  if (volume === undefined) return undefined
  return {
    message: `${name} still keeps ${volume.target} in an anonymous volume, which is not copied or backed up.`,
    help: `The data moves into a named volume when the task is replaced. Upgrade the agent of its node if necessary, and then run "${restartCommand(spec)}".`,
  }
}

function absentData(
  view: View,
  { id, spec: { name, labels, task } }: Service,
): Explanation | undefined {
  if (
    !wantsGroup(labels) ||
    staysWithData({ spec: task, serviceLabels: labels }) ||
    !view.tasksOfService(id).some(isUp)
  )
    return undefined
  return {
    message: `${name} asks for copies or backups, but it mounts no volume or writable directory, and its image has no VOLUME.`,
    help: 'Mount its data in the Compose file, or remove the labels.',
  }
}

/** A volume's backups get their first status as soon as its node has reported the volume. */
const scheduledMsMax = hourMs

/** Finds the nodes on which a schedule applies to a volume, and yet no backup is planned, for whatever reason. */
function skippedData(
  view: View,
  { id, spec }: Service,
  { nowMs }: StatusContext,
): Explanation | undefined {
  if (!spec.labels[backupScheduleLabel]) return undefined
  const skipped = view
    .tasksOfService(id)
    .filter(isUp)
    .flatMap((task) => {
      const node = view.get('node', task.nodeId ?? '')
      if (node?.status.state !== 'ready') return []
      const isLate =
        nowMs >
        Math.max(task.status.runningSinceMs ?? nowMs, view.get('service', id)?.updatedAtMs ?? 0) +
          scheduledMsMax
      return volumesOn(node, task).flatMap(({ name, isReadOnly }) => {
        const isRemote =
          placeOn(view, node.id, name)?.isRemote ??
          (task.slot > 0 && view.get('volume', name)?.isRemote)
        if (isReadOnly || !(isRemote || (isLate && !groupOn(view, node.id, [name])))) return []
        const mounts = (task.spec.container.mounts ?? []).filter(({ source }) => source === name)
        return labelsOfVolume(spec.labels, mounts)[backupScheduleLabel]
          ? { node, name, isRemote }
          : []
      })
    })
  const [first] = skipped
  if (first === undefined) return undefined
  const nodes = listNodes(skipped.flatMap(({ node, name }) => (name === first.name ? node : [])))
  const subject = `${spec.name} has a backup schedule, but ${describeVolume(first.name)} on ${nodes} is not backed up`
  return first.isRemote
    ? {
        message: `${subject}, because it is on a file server or in memory.`,
        help: 'Move the data to a local disk, or back it up on its server and remove the schedule.',
      }
    : {
        message: `${subject}.`,
        help: 'Run "agent upgrade" if that node or a manager has an older agent, and check the volume with "agent volume ls".',
      }
}

/** After a restore, the leader can order no backup of a box's task that it has never known. */
function frozenData(view: View, service: Service): Explanation | undefined {
  const { spec, hold } = service
  if (!spec.labels[backupScheduleLabel] || !hold?.frozenIds?.length) return undefined
  const nodes = nodesOfAny(view, [spec]).filter(
    ({ id }) => isFrozenOn(service, id) && tasksOn(view, service, id).length === 0,
  )
  if (nodes.length === 0) return undefined
  return {
    message: `${spec.name} is not backed up on ${listNodes(nodes)} until its first release there since the restore of the cluster state.`,
    help: 'Deploy the stack with --now, or wait for the update windows.',
  }
}
