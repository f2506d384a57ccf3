// Reports the containers that nodes have found beside the tasks of a service.

import { defined } from '../../base/defined.ts'
import { shellWord } from '../../base/shell-word.ts'
import { type Node, nodeName, troubleKeyOf } from '../../object/node.ts'
import type { SecondWriter } from '../../object/volume/second-writer.ts'
import { describeVolume, sharedVolumesLabel } from '../../object/volume/volume.ts'
import { restartCommand } from '../../spec/service-advice.ts'
import { isSharing } from '../../spec/writers.ts'
import { commandOnNode } from '../../store/node-commands.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'

export function findWriterConditions(view: View): readonly FoundCondition[] {
  return view
    .all('node')
    .filter(({ status }) => status.state !== 'down')
    .flatMap((node) => {
      const writers = node.description?.secondWriters ?? []
      return [...new Map(writers.map((each) => [each.name, each])).values()]
        .filter((writer) => !isAccepted(view, writer))
        .map((writer) => conditionOf(view, node, writer))
    })
}

/** A running task does not receive a label that is added to its service. */
function isAccepted(view: View, { type, name, service }: SecondWriter): boolean {
  const names = { project: [service, name], foreign: [service], stray: [], stopped: [] }[type]
  return names.flatMap((each) => view.named('service', each)?.spec ?? []).some(isSharing)
}

function conditionOf(view: View, node: Node, writer: SecondWriter): FoundCondition {
  const { type, name, service, data } = writer
  const noun = data === undefined ? 'a stray container' : 'a second writer'
  return {
    ...describe(view, writer, node),
    ...defined({ serviceId: view.named('service', service)?.id }),
    id: `second-writer:${node.id}:${name}`,
    kind: 'second-writer',
    subject: service,
    nodeId: node.id,
    title: `${service} ${type === 'stopped' ? 'had' : 'has'} ${noun}`,
    sinceMs: node.troublesSinceMs?.[troubleKeyOf.writer(writer)] ?? node.updatedAtMs,
    isUrgent: type !== 'stopped' && data !== undefined,
    follows: [],
  }
}

function describe(
  view: View,
  { type, name, service, data }: SecondWriter,
  machine: Node,
): Pick<FoundCondition, 'message' | 'help' | 'command'> {
  const node = nodeName(machine)
  const volume = describeVolume(data ?? '')
  const spec = view.named('service', service)?.spec
  const sharing = `If both are meant to write there, give ${service} the label ${sharedVolumesLabel}=true.`
  const command = commandOnNode(view, machine, `agent container stop ${shellWord(name)}`)
  switch (type) {
    case 'stray':
      return {
        message: `${service} has a container on ${node} that belongs to no running task: ${name}.${data === undefined ? '' : ` It can become a second writer of ${volume}.`}`,
        help: `The container was started outside Skep. ${spec ? `To get a new task, run "${restartCommand(spec)}". ` : ''}To stop the container, run:`,
        command,
      }
    case 'stopped':
      return {
        message: `${service} had a second writer on ${node}: container ${name} was started outside Skep with ${volume}, and Skep has stopped it.`,
        help: `Check the data, and give tools that restart containers the agent's socket instead of Docker's. This report ends after an hour, or when you remove that container.`,
      }
    case 'project':
      return {
        message: `${service} has a second writer on ${node}: service ${name} writes to ${volume} under another name, which can corrupt the data.`,
        help: `Remove one of the two stacks, which keeps the data. ${sharing}`,
      }
    case 'foreign':
      return {
        message: `${service} has a second writer on ${node}: container ${name} runs the same program on ${volume}, which can corrupt the data.`,
        help: `${sharing} Otherwise, run:`,
        command,
      }
  }
}
