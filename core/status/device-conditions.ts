// Reports the devices that tasks have lost. A task that has no node because of a missing device is
// reported as pending instead (service-conditions.ts).

import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { isActive } from '../control/slots.ts'
import { type DeviceState, deviceFaultOf, formatDeviceFault } from '../object/device-fault.ts'
import { nodeName } from '../object/node.ts'
import { isStarted, slotKey, type Task } from '../object/task.ts'
import { restartCommand } from '../spec/service-advice.ts'
import type { View } from '../store/view.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { shortName } from './task-messages.ts'
import { watchedServices } from './watched-services.ts'

const connect =
  'Connect the device. If it has returned under another name, give the service a stable path, such as one in /dev/serial/by-id.'

const advice: Readonly<Record<DeviceState, string>> = {
  absent: connect,
  unplugged: connect,
  returned: 'Skep is about to replace the task.',
  unstable:
    "Check the device's cable and power supply. Skep replaces the task at most once a minute.",
  lost: 'Skep does not replace a job, or a task with the restart condition "none". Start the service again:',
  changed: 'If the program has lost its device, start the service again:',
}

export function findDeviceConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  return checkEach(watchedServices(view), { context, describe: describeService }, ({ id }) => {
    const found = view.tasksOfService(id).flatMap((task) => conditionOf(view, task) ?? [])
    // During an update, two tasks of a slot can miss the same device.
    return [...new Map(found.map((each) => [each.id, each])).values()]
  })
}

function conditionOf(view: View, task: Task): FoundCondition | undefined {
  const { serviceId, serviceName, status } = task
  const fault = deviceFaultOf(status)
  if (fault === undefined || !isActive(task)) return undefined
  if (!isStarted(task) && status.state !== 'preparing') return undefined
  const node = view.get('node', task.nodeId ?? '')
  if (node === undefined || node.status.state === 'down') return undefined
  const { state } = fault
  const subject = shortName(task)
  const name = `${subject} on ${nodeName(node)}`
  const path = sanitizeText(fault.path, limits.reasonCharactersMax)
  const isManual = state === 'lost' || state === 'changed'
  const remedy = {
    help: advice[state],
    ...(isManual && { command: restartCommand(task) }),
  }
  return {
    id: `device:${serviceId}:${slotKey(task)}`,
    kind: 'device',
    subject,
    serviceId,
    nodeId: node.id,
    title: `${name} has a problem with a device`,
    message: `${name}: ${formatDeviceFault({ path, state })}.`,
    ...remedy,
    sinceMs: task.updatedAtMs,
    isUrgent: state !== 'unstable',
    isNote: state === 'changed',
    follows: [],
    // The node reports another state when these have lasted too long.
    ...((state === 'unplugged' || state === 'returned') && { expectedUntilMs: Infinity }),
    ...(task.slot === 0 && {
      group: {
        id: `device:${serviceId}:${state}`,
        subject: serviceName,
        predicate: `have a problem with a device of ${serviceName}`,
        nodeName: nodeName(node),
        hasExample: true,
        ...remedy,
      },
    }),
  }
}
