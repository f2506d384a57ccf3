// Gives a container on Docker its CDI devices. Docker applies them itself if its CDI support is
// enabled (version 25 or newer). Otherwise their edits become ordinary options of the container.

import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { cdiDevicesLabel } from '../../../core/spec/hardware.ts'
import { cdiSupportOf, selectDevices, withEdits } from '../cdi/edits.ts'
import type { CdiNode } from '../cdi/specification.ts'
import type { ContainerConfig } from '../container-config.ts'
import { hostPathOf } from '../runtime/security/devices.ts'
import {
  type ContainerContext,
  type ContainerRequest,
  createRequestOf,
} from './docker-container.ts'
import { cdiDirectoriesOf } from './docker-describe.ts'

type RequestBuilder = (config: ContainerConfig, context: ContainerContext) => ContainerRequest

/**
 * Returns a function like `createRequestOf` that adds the CDI devices which the labels request.
 * `readInfo` returns the response of GET /info. Throws `invalid-argument` if a device is unusable.
 */
export async function requestBuilderFor(
  labels: Labels,
  readInfo: () => Promise<unknown>,
): Promise<RequestBuilder> {
  if ((labels[cdiDevicesLabel] ?? '') === '') return createRequestOf
  const support = cdiSupportOf('docker', cdiDirectoriesOf(await readInfo()))
  const selected = await selectDevices(labels, support)
  if (selected === undefined) return createRequestOf
  if (support.type === 'native') {
    return (config, context) => {
      const request = createRequestOf(config, context)
      const DeviceRequests = [{ Driver: 'cdi', DeviceIDs: selected.names }]
      const HostConfig = { ...record(request.body['HostConfig']), DeviceRequests }
      return { ...request, body: { ...request.body, HostConfig } }
    }
  }
  const devices = selected.edits.nodes.map(deviceOf)
  return (config, context) => {
    const edited = withEdits(config, selected.edits)
    return createRequestOf({ ...edited, devices: [...edited.devices, ...devices] }, context)
  }
}

/** Docker copies a device's numbers, mode and owner from a device file on the host. */
function deviceOf(node: CdiNode): ContainerConfig['devices'][number] {
  const source = hostPathOf(node)
  if (source !== undefined) return { source, target: node.path, permissions: node.permissions }
  const text = `no file in /dev has the numbers of CDI device node ${node.path}; create the file, or enable Docker's CDI support`
  throw new CodedError('invalid-argument', text)
}
