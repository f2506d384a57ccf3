// Finds the problems that nodes report about themselves: a full disk, a port that cannot be opened,
// and the findings of `agent doctor`. A node that is down is skipped, because its last report is
// out of date.

import { parseBug } from '../base/bugs.ts'
import { errorEvents } from '../base/error-events.ts'
import { isAgentRoute } from '../object/domains/web-ui-name.ts'
import { type Finding, type Node, nodeName, troubleKeyOf } from '../object/node.ts'
import { commandOnNode, shellOn } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import { findAddressConditions } from './address-conditions.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition } from './condition.ts'
import { formatBytes } from './wording.ts'

export function findMachineConditions(view: View): readonly FoundCondition[] {
  const reported = view
    .all('node')
    .filter(({ status }) => status.state !== 'down')
    .flatMap((node) => [
      ...diskFull(view, node),
      ...unavailablePorts(view, node),
      ...faults(view, node),
    ])
  return [...reported, ...findAddressConditions(view)]
}

/** Returns the fields that are common to all problems that a node reports about itself. */
function common(node: Node, key: string) {
  return {
    id: `${key}:${node.id}`,
    subject: nodeName(node),
    nodeId: node.id,
    follows: [],
    // A leader that runs an older version does not record `troublesSinceMs`, so the time of the
    // node's last update is the fallback.
    sinceMs: node.troublesSinceMs?.[key] ?? node.updatedAtMs,
  }
}

function diskFull(view: View, node: Node): readonly FoundCondition[] {
  const disk = node.description?.fullDisk
  if (disk === undefined) return []
  const name = nodeName(node)
  // The node chooses this text, which a second shell reads if the command uses ssh.
  const [root = '/'] = /^\/[\w./-]*$/.exec(disk.mountPoint ?? '') ?? []
  return [
    {
      ...common(node, troubleKeyOf.disk()),
      kind: 'disk',
      isUrgent: false,
      title: `${name} is running out of disk space`,
      message: `${name} is running out of disk space: the disk is ${disk.percent}% full, with ${formatBytes(disk.freeBytes)} free.`,
      help: formatChoices([
        `Free up space on ${name}, or enlarge its disk. "${commandOnNode(view, node, `du -xh ${root}`)} | sort -h | tail -20" shows what uses the space.`,
        `If you can get its images again, you can DELETE ALL UNUSED IMAGES there with "${commandOnNode(view, node, 'agent image prune --all')}".`,
      ]),
      command: commandOnNode(view, node, 'agent image ls'),
    },
  ]
}

/**
 * Reports the ports on which a node cannot listen. This is urgent only if there is no other node to
 * serve the port.
 */
function unavailablePorts(view: View, node: Node): readonly FoundCondition[] {
  return (node.description?.deafPorts ?? []).flatMap((port) => {
    const service = view.named('service', port.service)
    // A port is skipped if its service no longer exists. A node without the cluster state cannot
    // tell whether the service exists, so such a node always reports the port.
    if (service === undefined && !isAgentRoute(port.service) && view.cluster() !== undefined)
      return []
    const title = `${nodeName(node)} cannot listen on port ${port.port}/${port.protocol} of ${port.service}`
    return {
      ...common(node, troubleKeyOf.port(port)),
      kind: 'port',
      ...(service === undefined ? {} : { serviceId: service.id }),
      title,
      message: `${title}: ${port.reason}`,
      isUrgent: view.cluster() !== undefined && view.count('node') === 1,
    }
  })
}

/** The remedy for a clone erases a node's keys, and a shell would open on the original. */
function isAboutClone({ text }: Finding): boolean {
  return text.startsWith(errorEvents['peer.twin'].text)
}

/**
 * Reports the findings of `agent doctor` on a node. The suggested remedy comes from that node and
 * is not trusted, so it is shown as text and never offered as a command to run.
 */
function faults(view: View, node: Node): readonly FoundCondition[] {
  const name = nodeName(node)
  const found = (node.description?.findings ?? []).filter(
    ({ level, text }) => level === 'fault' && parseBug(text) === undefined,
  )
  return found.map((finding) => ({
    ...common(node, troubleKeyOf.finding(finding)),
    kind: 'machine',
    isUrgent: false,
    title: `${name} has a system problem`,
    message: `${name}: ${finding.text}`,
    ...(finding.remedy === ''
      ? {}
      : {
          help: `Suggested fix on ${name}: ${finding.remedy}`,
          ...(!isAboutClone(finding) && shellOn(view, node)),
        }),
  }))
}
