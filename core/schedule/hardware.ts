// Finds the CDI devices and the file systems that a task needs, and compares them with a node's
// report. The node is asked about them as it is asked about paths (host-paths.ts), so they are
// checked before a deployment and while a task waits, and never on a node that has no use for them.
// agent/node/hardware-watch.ts answers for these paths, which do not exist:
//
//   /.skep/cdi/REQUEST        device, missing, or file if the node's runtime cannot apply the device
//   /.skep/file-system/TYPE   file, or missing if the kernel lacks the file system

import type { NodeDescription } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import { cdiDevicesLabel, labelItems } from '../spec/hardware.ts'
import { isLocalDriver } from './features.ts'
import { kindAt } from './host-paths.ts'
import type { Obstacle } from './obstacle.ts'

export const cdiPrefix = '/.skep/cdi/'
export const fileSystemPrefix = '/.skep/file-system/'

/** Returns the paths that stand for the task's CDI devices and file systems. */
export function hardwarePathsOf({ spec, serviceLabels }: Task): readonly string[] {
  const types = (spec.container.mounts ?? []).flatMap(({ volume }) => {
    if (volume?.driver === undefined || !isLocalDriver(volume.driver.name)) return []
    const { type = '', o: options = '' } = volume.driver.options
    // The kernel ignores the type of a bind mount, and every kernel has tmpfs.
    const isNeeded = /^\w+$/.test(type) && type !== 'tmpfs' && !/(^|,)r?bind(,|$)/.test(options)
    return isNeeded ? [type] : []
  })
  return [
    ...labelItems(serviceLabels, cdiDevicesLabel).map((item) => `${cdiPrefix}${item}`),
    ...types.map((type) => `${fileSystemPrefix}${type}`),
  ]
}

/** Returns the task's CDI devices and file systems that the node lacks, or is not known to have. */
export function hardwareObstacles(
  task: Task,
  { paths, runtime }: NodeDescription,
): readonly Obstacle[] {
  return hardwarePathsOf(task).flatMap((path): readonly Obstacle[] => {
    const kind = kindAt(paths, path)
    const isDevice = path.startsWith(cdiPrefix)
    const need = isDevice
      ? { requirement: `CDI device ${path.slice(cdiPrefix.length)}`, key: 'devices' }
      : { requirement: `file system ${path.slice(fileSystemPrefix.length)}`, key: 'volumes' }
    if (kind === undefined) {
      const [reason, remedy] = ['not checked yet', 'check the agent on that node']
      return [{ ...need, type: 'unanswered', isCertain: false, reason, remedy }]
    }
    if (isDevice) {
      if (kind === 'device') return []
      const why = kind === 'missing' ? undeclared : kind === 'file' ? unusable[runtime] : unchecked
      return [{ ...need, ...why, type: 'path', isCertain: kind !== 'unchecked' }]
    }
    // The node is not excluded, because its modules may be in a place that the agent does not see.
    return kind === 'missing' ? [{ ...need, ...noModule, type: 'feature', isCertain: false }] : []
  })
}

const undeclared = {
  reason: 'not in any CDI specification',
  remedy:
    'add a specification on a node that has the device (for NVIDIA GPUs, run "nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml")',
}
const unusable = {
  docker: {
    reason: "its specification needs Docker's CDI support, which is not enabled",
    remedy: 'use Docker 25 or newer with "features": {"cdi": true} in /etc/docker/daemon.json',
  },
  embedded: {
    reason:
      'its specification has an edit that the built-in runtime lacks, such as a startContainer, poststart or poststop hook',
    remedy: 'use a node with Docker 25 or newer',
  },
}
const unchecked = { reason: 'cannot be checked', remedy: 'check the agent on that node' }
const noModule = {
  reason: 'not in the kernel or its modules',
  remedy: 'install the kernel module for that file system',
}
