// Docker ignores the case of the names in a request, and clients send names such as `detachKeys` or
// `HostIP`. This file gives each name the spelling under which the built-in runtime reads it.

import { type JsonRecord, record } from '../../../core/base/loose-json.ts'
import { hostFieldNames } from './refused-fields.ts'

/** The keys of these fields are the user's data, or are read by a schema that ignores case. */
const opaque =
  `Annotations Config DriverOpts ExposedPorts Healthcheck Labels Mounts StorageOpt Sysctls
  Tmpfs Ulimits Volumes`.split(/\s+/)
/** The keys of these fields are the user's data, and their values have fields. */
const keyed = ['EndpointsConfig', 'PortBindings']
const others =
  `Aliases AttachStderr AttachStdin AttachStdout CgroupPermissions Cmd Detach DetachKeys
  Domainname Entrypoint Env GwPriority HostConfig HostIp HostPort Hostname IPAMConfig IPv4Address
  IPv6Address Image LinkLocalIPs MacAddress MaximumRetryCount Name NetworkDisabled NetworkingConfig
  OpenStdin PathInContainer PathOnHost Shell StdinOnce StopSignal StopTimeout Tty Type User
  WorkingDir`.split(/\s+/)
const names = new Map(
  [...opaque, ...keyed, ...others, ...hostFieldNames].map((name) => [name.toLowerCase(), name]),
)

/** No field of Docker's requests lies deeper, and the limit bounds the recursion. */
const depthMax = 4

/** Returns the body of a request for a container or an exec. Unknown fields stay as they are. */
export function withDockerNames(body: unknown, depth = 0): JsonRecord {
  const fields = Object.entries(record(body)).map(([given, value]) => {
    const name = names.get(given.toLowerCase())
    if (name === undefined || opaque.includes(name)) return [name ?? given, value]
    if (!keyed.includes(name) || value !== record(value)) return [name, respell(value, depth + 1)]
    const items = Object.entries(record(value)).map(([key, item]) => [
      key,
      respell(item, depth + 1),
    ])
    return [name, Object.fromEntries(items)]
  })
  return Object.fromEntries(fields)
}

function respell(value: unknown, depth: number): unknown {
  if (depth > depthMax) return value
  if (Array.isArray(value)) return value.map((item) => respell(item, depth + 1))
  return value === record(value) ? withDockerNames(value, depth) : value
}
