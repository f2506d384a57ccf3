// Decides whether a manager pulls an image for a worker (agent/peers/registry-cache.ts).

import type { NodeId } from '../../core/base/id.ts'
import { withLogin } from '../../core/dispatch/logins.ts'
import { pullPolicyOf } from '../../core/object/pull-policy.ts'
import type { Task } from '../../core/object/task.ts'
import { trafficProfileOf } from '../../core/object/traffic-profile.ts'
import { type ImageReference, parseImage } from '../../core/spec/image.ts'
import type { View } from '../../core/store/view.ts'
import { isMadeOf } from '../manager/image-needs.ts'
import { hostAndPortOf, isLocalHost } from '../outbound/proxy-rules.ts'
import type { CachePlan } from '../peers/registry-cache.ts'
/** The caller has checked that the worker may have the image. */
export function planPull(view: View, nodeId: NodeId, asked: ImageReference): CachePlan | undefined {
  // A loopback address means another registry on every node.
  const host = URL.parse(`https://${asked.domain}`)
  if (host === null || isLocalHost(hostAndPortOf(host).host)) return undefined
  if (trafficProfileOf(view.cluster()) !== 'metered') return undefined
  const imageOf = ({ spec }: Task): ImageReference | undefined => parseImage(spec.container.image)
  const tasks = view
    .tasksOfNode(nodeId)
    .filter((task) => imageOf(task)?.domain === asked.domain && imageOf(task)?.path === asked.path)
    .sort((a, b) => b.createdAtMs - a.createdAtMs)
  // A task with a 32-bit platform asks for the digest of that platform's manifest.
  const task = tasks.find((each) => isMadeOf(each, asked)) ?? tasks[0]
  if (task === undefined || pullPolicyOf(task.serviceLabels) === 'never') return undefined
  const before = tasks.find(
    (each) =>
      each.spec.container.image !== task.spec.container.image &&
      each.status.container !== undefined,
  )
  const earlier = before && imageOf(before)
  return {
    version: `${task.serviceId} ${task.specVersion}`,
    auth: withLogin(view, task).registryAuth,
    earlier: earlier?.digest === undefined ? undefined : earlier,
  }
}
