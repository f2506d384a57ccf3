// Reads the Compose keys that request hardware, and converts them to service labels.
//
//   device_cgroup_rules                       skep.device-cgroup-rules
//   devices: [/dev/ttyUSB0]                   skep.devices
//   devices: [vendor.com/class=name]          skep.cdi-devices
//   deploy.resources.reservations.devices     skep.cdi-devices
//   gpus, runtime: nvidia                     skep.cdi-devices

import { CodedError } from '../../base/error.ts'
import { devicesLabel } from '../../object/host-access.ts'
import {
  anyGpu,
  cdiDevicesLabel,
  deviceRulesLabel,
  isCdiName,
  parseCdiRequest,
  parseCgroupRule,
} from '../../spec/hardware.ts'
import type { ComposeService, DeviceRequest } from '../compose-file.ts'
import { type DocumentPath, errorAt } from '../place.ts'
import { anything, integer, list, parsed, type Reader, table, text } from '../reader.ts'

const nvidiaGpu = 'nvidia.com/gpu'
const kindOfDriver: ReadonlyMap<string, string> = new Map([
  ['', anyGpu],
  ['nvidia', nvidiaGpu],
  ['amd', 'amd.com/gpu'],
])
/**
 * The capabilities of Docker's GPU drivers. A CDI device always comes with all of its libraries, so
 * these capabilities do not narrow the request.
 */
const gpuCapabilities = 'gpu nvidia amd compute compat32 graphics utility video display'.split(' ')

/** Returns the service's labels for devices. The value of an unused label is the empty string. */
export function hardwareLabels(
  service: ComposeService,
  place: DocumentPath,
): Readonly<Record<string, string>> {
  const { devices = [], device_cgroup_rules: rules = [], gpus = [] } = service
  const reserved = service.deploy?.resources?.reservations?.devices ?? []
  const requests = [...gpus, ...reserved]
  // Docker overwrites NVIDIA_VISIBLE_DEVICES when a GPU is requested in another way.
  const isByVariable = service.runtime === 'nvidia' && requests.every((r) => r.driver === 'cdi')
  const items = [
    ...devices.filter(isCdiName),
    ...requests.flatMap(itemsOf),
    ...(isByVariable ? visibleDevices(service, place) : []),
  ]
  return {
    [devicesLabel]: devices.filter((each) => !isCdiName(each)).join(','),
    [deviceRulesLabel]: rules.join(','),
    [cdiDevicesLabel]: [...new Set(items)].join(','),
  }
}

function itemsOf({ driver = '', count = -1, device_ids: ids }: DeviceRequest): readonly string[] {
  const kind = kindOfDriver.get(driver)
  if (kind === undefined) return ids ?? []
  if (ids !== undefined) return namedItems(kind, ids.join(','))
  return count === 0 ? [] : [count < 0 ? `${kind}=all` : `${kind}:${count}`]
}

function namedItems(kind: string, names: string): readonly string[] {
  return names
    .split(',')
    .map((name) => name.trim())
    .map((name) => (name.includes('=') ? name : `${kind}=${name}`))
}

/** NVIDIA's runtime takes the GPUs from a variable, which CUDA images set to "all". */
function visibleDevices({ environment }: ComposeService, place: DocumentPath): readonly string[] {
  const names = environment?.['NVIDIA_VISIBLE_DEVICES'] ?? 'all'
  const items = ['', 'void', 'none'].includes(names) ? [] : namedItems(nvidiaGpu, names)
  const fault = faultOf(items)
  if (fault === undefined) return items
  throw errorAt([...place, 'runtime'], `cannot use NVIDIA_VISIBLE_DEVICES: ${fault}`)
}

function faultOf(items: readonly string[]): string | undefined {
  try {
    for (const item of items) parseCdiRequest(item)
    return undefined
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}

export const deviceCgroupRules: Reader<readonly string[]> = list(
  parsed((rule) => {
    parseCgroupRule(rule)
    return rule
  }),
)

const deviceCount: Reader<number> = (value, spot) => {
  if (typeof value === 'string' && value.toLowerCase() === 'all') return -1
  const count = /^-?\d+$/.test(String(value)) ? integer(value, spot) : undefined
  return count !== undefined && count >= -1 ? count : spot.expected('"all" or a number', value)
}

function deviceRequest(required: readonly string[]): Reader<DeviceRequest> {
  const fields = table(
    {
      capabilities: list(text),
      driver: text,
      count: deviceCount,
      device_ids: list(text),
      options: anything,
    },
    { kept: ['count'], required },
  )
  return (value, spot) => {
    const request: DeviceRequest | undefined = fields(value, spot)
    const fault = request === undefined ? undefined : requestFault(request)
    return fault === undefined ? request : spot.reject(fault)
  }
}

function requestFault(request: DeviceRequest): string | undefined {
  const { capabilities = [], driver = '', count, device_ids: ids, options } = request
  if (count !== undefined && ids !== undefined) return 'has both count and device_ids: remove one'
  if (driver === 'cdi') {
    if (options !== undefined) return 'has options, which the driver cdi does not take: remove them'
    if (ids === undefined || !ids.every(isCdiName)) {
      return 'needs device_ids with full CDI names, such as nvidia.com/gpu=all, for the driver cdi'
    }
  } else {
    const useCdi = 'use the driver cdi, and list the CDI names of the devices in device_ids'
    if (!kindOfDriver.has(driver)) return `has the unsupported driver ${driver}: ${useCdi}`
    const other = capabilities.find((name) => !gpuCapabilities.includes(name))
    if (other !== undefined) return `has the capability ${other}, which no GPU has: ${useCdi}`
  }
  const fault = faultOf(itemsOf(request))
  return fault === undefined ? undefined : `is invalid: ${fault}`
}

/** Reads `deploy.resources.reservations.devices`. */
export const reservedDevices: Reader<readonly DeviceRequest[]> = list(
  deviceRequest(['capabilities']),
)

const gpuList = list(deviceRequest([]))

/** Reads `gpus`, which is "all" or a list of requests. */
export const gpus: Reader<readonly DeviceRequest[]> = (value, spot) => {
  if (value === 'all') return [{ count: -1 }]
  return Array.isArray(value) ? gpuList(value, spot) : spot.expected('"all" or a list', value)
}
