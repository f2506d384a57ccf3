// Sets each field that Docker's API specification defines for a request. The built-in engine must use
// the field, refuse it or warn about it, unless this file says why it does none of these.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { parseCreateRequest } from '../../../../agent/api/embedded/container-create.ts'
import { planUpdate } from '../../../../agent/api/embedded/container-update.ts'
import { withDockerNames } from '../../../../agent/api/embedded/field-names.ts'
import {
  containerWarnings,
  ipv6Warnings,
  networkWarnings,
} from '../../../../agent/api/embedded/ignored-fields.ts'
import { readNetwork } from '../../../../agent/api/embedded/network-create.ts'
import { allocateEndpoint } from '../../../../agent/api/embedded/networks.ts'
import { resolveConfig } from '../../../../agent/containers/runtime/resolve-config.ts'
import type { Runtime } from '../../../../agent/containers/runtime/runtime.ts'
import { discardedSettings } from '../../../../agent/containers/standalone-endpoint.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { asId, type ContainerId, type NetworkId } from '../../../../core/base/id.ts'
import { type JsonRecord, record } from '../../../../core/base/loose-json.ts'
import { requestFields } from '../../../support/api-schema.ts'

const IPAM = { Config: [{ Subnet: '10.6.0.0/24' }] }
const given = { id: asId<NetworkId>('n1'), name: 'net', others: [], nowMs: 0 }
const network = readNetwork({ IPAM }, given)
const runtime = {
  networks: { claim: () => '10.6.0.2' },
  containers: { list: () => [] },
} as unknown as Runtime
const place = (settings: unknown) => allocateEndpoint(runtime, network, record(settings))
const texts = { user: '', workingDir: '', stopSignal: '' }
const image = {
  id: 'i',
  config: { entrypoint: ['/init'], cmd: [], env: [], volumes: [], labels: {}, ...texts },
}

function create(body: JsonRecord) {
  const asked = parseCreateRequest(body, {
    name: 'c',
    exposedPorts: ['80/tcp'],
    placeOn: (_, settings) => place(settings),
  })
  const config = resolveConfig(asked, {
    id: asId<ContainerId>('c1'),
    nowMs: 0,
    image,
    ownAddress: () => '172.17.0.2',
  })
  return { config, warnings: containerWarnings(body, config) }
}

/** The fields of an endpoint that only responses use. Docker ignores them in a request too. */
const reported =
  /\.(NetworkID|EndpointID|(IPv6)?Gateway|IPAddress|IPPrefixLen|GlobalIPv6\w+|DNSNames\.0)$/

interface RouteCase {
  /** The request to which the field is added. */
  readonly base: (path: string) => JsonRecord
  readonly handle: (body: JsonRecord) => unknown
  /** The fields that do not change the result of `handle`. */
  readonly exempt: readonly RegExp[]
}

const routes: Readonly<Record<string, RouteCase>> = {
  'POST /containers/create': {
    base: (path) => {
      const type = /Volume/.test(path) ? 'volume' : /Tmpfs/.test(path) ? 'tmpfs' : 'bind'
      const Mounts = [{ Type: /Image/.test(path) ? 'image' : type, Source: '/a', Target: '/b' }]
      return {
        HostConfig: {
          CpuQuota: /Nano/.test(path) ? 0 : 50_000,
          Mounts: path.includes('.Mounts.') ? Mounts : [],
          PublishAllPorts: path.startsWith('ExposedPorts'),
        },
        Healthcheck: { Test: ['CMD', 'true'] },
        NetworkingConfig: path.startsWith('NetworkingConfig') && { EndpointsConfig: { key: {} } },
      }
    },
    handle: create,
    exempt: [
      reported,
      // Attaching, removal and the creation of volumes read these fields from the request themselves.
      /^(StdinOnce|AttachStd(out|err)|HostConfig\.AutoRemove)$/,
      /\.VolumeOptions\.(Labels|DriverConfig)\./,
      // These fields concern only the client, a builder, Windows or macOS.
      /^(AttachStdin|OnBuild\.0|ArgsEscaped|HostConfig\.ContainerIDFile)$|\.Consistency$/,
      // A read-only bind mount always includes the mounts below it.
      /\.ReadOnlyForceRecursive$/,
      // Docker's CLI sends the size with every request, and resizes the terminal after the start.
      /^HostConfig\.ConsoleSize\.0$/,
      // The priority orders the networks, and this container has only one.
      /\.GwPriority$/,
    ],
  },
  'POST /containers/{id}/update': {
    base: () => ({}),
    handle: (body) => {
      const { limits, warnings, host } = planUpdate({ CpuQuota: 50_000 }, body)
      return { limits, warnings, policy: host['RestartPolicy'] }
    },
    // As in Docker, the count changes only together with the policy's name.
    exempt: [/^RestartPolicy\.MaximumRetryCount$/],
  },
  'POST /networks/create': {
    base: () => ({ IPAM }),
    handle: (body) => ({ network: readNetwork(body, given), warnings: networkWarnings(body) }),
    // The route reads the name, and always refuses a duplicate.
    exempt: [/^(Name|CheckDuplicate)$/],
  },
  'POST /networks/{id}/connect': {
    base: () => ({}),
    handle: ({ EndpointConfig: settings }) => {
      const endpoint = place(settings)
      return {
        endpoint,
        logged: [discardedSettings(settings), ipv6Warnings([settings], [endpoint])],
      }
    },
    exempt: [reported, /^Container$/],
  },
}

const samples: Readonly<Record<string, unknown>> = {
  string: 'x',
  boolean: true,
  integer: 5_000_000,
  number: 7,
  object: {},
}

/** Returns a copy of `into` that has the value at the path. */
function withField(into: unknown, [name, ...rest]: readonly string[], value: unknown): unknown {
  if (name === undefined) return value
  if (name === '0') return [withField(Array.isArray(into) ? into[0] : undefined, rest, value)]
  const key = name === '*' ? 'key' : name
  return { ...record(into), [key]: withField(record(into)[key], rest, value) }
}

/** Returns the result of a request, or the message of its refusal. */
function outcomeOf({ handle }: RouteCase, body: unknown): unknown {
  try {
    return handle(record(body))
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}

const outcomes = Object.entries(routes).flatMap(([name, route]) =>
  Object.entries(requestFields(name)).map(([path, type]) => {
    const value = path === 'EnableIPv4' ? false : samples[type]
    const before = outcomeOf(route, route.base(path))
    const after = outcomeOf(route, withField(route.base(path), path.split('.'), value))
    const isExempt = route.exempt.some((pattern) => pattern.test(path))
    return { field: `${name} ${path}`, before, after, isExempt }
  }),
)

t.test('no field of a request is ignored silently', async (t) => {
  const silent = outcomes.filter(({ before, after }) => isDeepStrictEqual(before, after))
  // An image mount is refused whatever its options are.
  const unexplained = silent.filter(
    ({ isExempt, after }) => !isExempt && !/type image/.test(String(after)),
  )
  t.same(
    unexplained.map(({ field }) => field),
    [],
  )
  t.ok(outcomes.length > 200, 'the specification has the fields of all four requests')
})

t.test('the manual lists each flag that a refusal or a warning names', async (t) => {
  const manual = readFileSync(join(import.meta.dirname, '../../../../docs/runtime.md'), 'utf8')
  const flags = JSON.stringify(outcomes).match(/(?<=cannot use |\()--[\w-]+/g) ?? []
  const missing = flags.filter((flag) => !new RegExp(`\`${flag}[\` ]`).test(manual))
  t.same(missing, [])
  t.ok(flags.includes('--link'))
})

t.test('a refusal names the flag, the value and a remedy', async (t) => {
  t.throws(() => create({ HostConfig: { VolumesFrom: ['db'] } }), {
    code: 'not-supported',
    message:
      'cannot use --volumes-from, because HostConfig.VolumesFrom ["db"] is not supported by the built-in runtime: mount the same volumes with --volume',
  })
  for (const HostConfig of [{ PidMode: 'container:db' }, { IpcMode: 'none' }, { Future: 1 }]) {
    t.throws(() => create({ HostConfig }), { code: 'not-supported' })
  }
})

t.test("a container can share the host's namespaces", async (t) => {
  const HostConfig = { PidMode: 'host', IpcMode: 'private', UTSMode: 'host' }
  t.strictSame(create({ HostConfig }).config.namespaces, { pid: 'host', uts: 'host' })
  t.throws(() => create({ HostConfig, Hostname: 'a' }), { code: 'bad-request' })
})

t.test('a command can be a string, and an empty list removes the entrypoint', async (t) => {
  t.has(create({ Cmd: 'date', Entrypoint: null }).config, {
    entrypoint: ['/init'],
    command: ['date'],
  })
  t.same(create({ Cmd: ['date'], Entrypoint: [] }).config.entrypoint, [])
})

t.test('an update stores only the fields that it applies', async (t) => {
  const Devices = [{ PathOnHost: '/dev/fuse' }]
  const plan = planUpdate({ Devices }, { Devices: [], Init: true, Memory: 2 ** 30, CpuShares: 0 })
  t.strictSame(plan.host, { Devices, Memory: 2 ** 30 })
  t.match(plan.warnings, { length: 1, 0: /^Init is ignored/ })
})

t.test("names may have any case, and the user's own keys keep theirs", async (t) => {
  const { config } = create(
    withDockerNames({
      cmd: ['run'],
      labels: { user: 'a' },
      hostconfig: {
        binds: ['data:/data'],
        CPUShares: 2,
        portBindings: { '80/tcp': [{ HostIP: '127.0.0.1', hostPort: '8080' }] },
      },
    }),
  )
  t.has(config, {
    labels: { user: 'a' },
    mounts: [{ name: 'data' }],
    limits: { cpuShares: 2 },
    ports: [{ hostAddress: '127.0.0.1', publishedPort: 8080 }],
  })
  const networks = { EndpointsConfig: { user: { aliases: ['a'] } } }
  t.strictSame(withDockerNames({ networkingConfig: networks }), {
    NetworkingConfig: { EndpointsConfig: { user: { Aliases: ['a'] } } },
  })
})
