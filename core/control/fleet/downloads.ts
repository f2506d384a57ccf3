// Lets a held box fetch the images of its next release. Every agent prepares a task before it may start
// it, so each image gets a small task that is never started. Such a task belongs to no service, which keeps
// it out of all slots. A released leader removes it.

import { defined } from '../../base/defined.ts'
import { asId, makeId, type ServiceId, type TaskId } from '../../base/id.ts'
import { lookUp } from '../../base/look-up.ts'
import { pickLabels } from '../../object/meta.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import type { Node } from '../../object/node.ts'
import { eachNodeLabel } from '../../object/node-scope.ts'
import { pullPolicyLabel } from '../../object/pull-policy.ts'
import type { Service } from '../../object/service.ts'
import { isEnded, isExcused, type Task } from '../../object/task.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import type { ControlPass } from '../controller.ts'
import { retryAtMs } from '../update-settings.ts'
import { isWithheldOn, offeredOn, targetOn } from '../version/node-version.ts'

export interface Download {
  /** The version that needs the image. */
  readonly target: Service
  /** The latest attempt. */
  readonly task: Task | undefined
}

/**
 * Returns the value of `serviceId` in a service's downloads. It is the reversed ID, so the same function
 * leads back to the service.
 */
export function downloadsIdOf(id: ServiceId): ServiceId {
  return asId([...id].reverse().join(''))
}

export function downloadTasksOf(view: View, id: ServiceId): readonly Task[] {
  return view
    .tasksOfService(downloadsIdOf(id))
    .filter((task) => task.downloadFor === id && task.desiredState !== 'remove')
}

/** Returns one entry for each image that the box lacks for these services. */
export function downloadsOf(view: View, node: Node, due: readonly Service[]): readonly Download[] {
  const known = new Set(
    due.flatMap((each) =>
      isWithheldOn(view, each, node.id) ? [] : imageOf(offeredOn(view, each, node.id)),
    ),
  )
  const tasks = view.tasksOfNode(node.id).filter(({ desiredState }) => desiredState !== 'remove')
  return due.flatMap((service) => {
    const target = targetOn(view, service, node.id)
    const image = imageOf(target)
    if (known.has(image)) return []
    known.add(image)
    const task = tasks.find(
      ({ downloadFor, spec, imageId }) =>
        downloadFor === service.id && `${spec.container.image} ${imageId}` === image,
    )
    return { target, task }
  })
}

function imageOf({ spec, imageIds }: Service): string {
  const { image } = spec.task.container
  return `${image} ${lookUp(imageIds, image)}`
}

export function hasArrived({ task }: Download): boolean {
  return task?.status.state === 'ready'
}

/** Returns the error of the last attempt that has ended, until an attempt succeeds. */
export function errorOf({ task }: Download): string | undefined {
  return task === undefined || task.status.state === 'ready' ? undefined : task.status.error
}

/** Reports whether the image itself is to blame, for example because no registry has it. */
export function isMissing({ task }: Download): boolean {
  if (task === undefined || task.status.state === 'ready') return false
  return isEnded(task.status.state) ? isRejected(task) : (task.restarts?.failures ?? 0) > 0
}

function isRejected({ status }: Task): boolean {
  return status.state === 'rejected' && !isExcused(status)
}

/** Begins a download, or repeats one that has ended. Returns the task of the present attempt. */
export function fetchImage(pass: ControlPass, node: Node, { target, task }: Download): Task {
  const { draft } = pass
  const count = task === undefined ? 0 : (task.restarts?.count ?? 0) + 1
  if (task !== undefined) {
    if (!isEnded(task.status.state)) return task
    const atMs = retryAtMs(Array.from({ length: Math.min(count, 5) }, () => task))
    pass.wake(Math.max(atMs, draft.nowMs))
    if (atMs > draft.nowMs) return task
  }
  const { name, labels, task: spec } = target.spec
  const { image } = spec.container
  const { platforms } = spec.placement ?? {}
  return draft.put<Task>({
    kind: 'task',
    id: makeId<TaskId>(pass.random),
    serviceId: downloadsIdOf(target.id),
    serviceName: `${name}-download`,
    serviceLabels: pickLabels(labels, [namespaceLabel, eachNodeLabel, pullPolicyLabel]),
    downloadFor: target.id,
    slot: 0,
    nodeId: node.id,
    spec: {
      // An engine refuses a container without a command.
      container: { image, command: ['true'] },
      networks: [],
      forceUpdate: 0,
      ...(platforms && { placement: { platforms } }),
    },
    specVersion: 0,
    ports: [],
    networks: [],
    status: { state: 'assigned', atMs: draft.nowMs, message: 'download requested' },
    desiredState: 'ready',
    // Without this, a box would start the task when it loses its manager.
    hold: { next: 'ready', isAgain: false },
    ...(task && { restarts: { count, failures: Number(isRejected(task)) } }),
    ...defined({ registryAuth: target.registryAuth, imageId: lookUp(target.imageIds, image) }),
  })
}

/** Deletes the downloads that have found no image, so that the boxes look again before the release fails. */
export function forgetMissingImages(draft: Draft, target: Service): void {
  for (const task of downloadTasksOf(draft, target.id))
    if (isMissing({ target, task })) draft.remove('task', task.id)
}

/** Deletes the service's downloads, except those that are still needed. They reserve nothing, so nothing waits for their end. */
export function dropDownloads(draft: Draft, id: ServiceId, kept?: ReadonlySet<TaskId>): void {
  for (const task of downloadTasksOf(draft, id))
    if (!kept?.has(task.id)) draft.remove('task', task.id)
}
