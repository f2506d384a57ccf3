// Compares Skep's handling of network requests with responses recorded from Docker 20.10.24.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { CodedError, formatError } from '../../../core/base/error.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import { parseTime } from '../../../core/base/time.ts'
import type { Network } from '../../../core/object/network.ts'
import {
  formatNetwork,
  formatTaskNetwork,
  parseNetworkSpec,
} from '../../../core/spec/network-json.ts'
import { validateNetwork } from '../../../core/spec/validate.ts'

interface Given {
  readonly Id: string
  readonly Created: string
  readonly IPAM: {
    readonly Config: readonly {
      readonly Subnet: string
      readonly IPRange?: string
      readonly Gateway: string
    }[]
  }
  readonly Options: Readonly<Record<string, string>>
}

interface Asked {
  readonly name: string
  readonly sent: unknown
  readonly status: number
  readonly given?: Given
  readonly message?: string
}

const path = new URL('fixtures/networks.json', import.meta.url)
const asked = JSON.parse(readFileSync(path, 'utf8')) as readonly Asked[]
const vniOption = 'com.docker.network.driver.overlay.vxlanid_list'

/** The cases in which Skep's response deliberately differs from Docker's. */
const ours: Readonly<Record<string, string>> = {
  // Docker responds to these requests with its own messages and status 500.
  'no name': 'rpc error: code = InvalidArgument desc = meta: name must be provided',
  'bad subnet':
    'rpc error: code = InvalidArgument desc = ipam configuration: invalid subnet 10.0.0.0',
  'no subnet': 'rpc error: code = InvalidArgument desc = ipam configuration: invalid subnet ',
  'driver scope swarm':
    'the driver nodrv is not supported in a cluster: use macvlan for an address on the LAN, and otherwise overlay or bridge',
  // Skep builds on the engine's bridge, which has only one subnet per IP version.
  'two subnets':
    '--subnet: 2 IPv4 subnets requested, but a network can have only one per IP version; specify one larger subnet',
  'predefined label':
    'rpc error: code = InvalidArgument desc = label com.docker.swarm.predefined is for internally created predefined networks and cannot be applied by users',
}

/** These cases depend on cluster state or on Docker's internals, so they are skipped. */
const elsewhere = new Set(['second ingress', 'ipam options'])

function networkOf(sent: unknown, given: Given): Network {
  return {
    kind: 'network',
    id: given.Id as NetworkId,
    version: 12,
    createdAtMs: parseTime(given.Created) ?? 0,
    updatedAtMs: parseTime(given.Created) ?? 0,
    spec: parseNetworkSpec(sent),
    ipam: given.IPAM.Config.map(({ Subnet, IPRange, Gateway }) => ({
      subnet: Subnet,
      ...(IPRange === undefined ? {} : { range: IPRange }),
      gateway: Gateway,
    })),
    vni: Number.parseInt(given.Options[vniOption] ?? '', 10),
  }
}

for (const { name, sent, given, message } of asked.filter((row) => !elsewhere.has(row.name))) {
  t.test(`a network request gets the same response as in Docker: ${name}`, async (t) => {
    if (given === undefined || ours[name] !== undefined) {
      t.equal(refusal(sent), ours[name] ?? message)
      return
    }
    t.equal(refusal(sent), undefined)
    // Skep rounds times to milliseconds, uses one VNI for all subnets, and includes the field that
    // API 1.48 added.
    const want = JSON.stringify(given)
      .replace('"EnableIPv6"', '"EnableIPv4":true,"EnableIPv6"')
      .replace(/(\.\d{3})\d*Z/, '$1Z')
      .replace('4105,4106', '4105')
    const format = JSON.stringify(formatNetwork(networkOf(sent, given)))
    t.equal(
      format.replace(/(\.\d{1,3})Z/, (_, part) => `${part.padEnd(4, '0')}Z`),
      want,
    )
  })
}

function refusal(sent: unknown): string | undefined {
  try {
    validateNetwork(parseNetworkSpec(sent))
  } catch (error) {
    if (error instanceof CodedError) return formatError(error)
    throw error
  }
  return undefined
}

t.test('overlapping subnets within one network are rejected', async (t) => {
  const config = [{ Subnet: '10.1.0.0/16' }, { Subnet: '10.1.2.0/24' }]
  t.match(
    refusal({ Name: 'a', Driver: 'overlay', IPAM: { Config: config } }),
    /subnet 10.1.2.0\/24 overlaps 10.1.0.0\/16/,
  )
})

t.test('configuration-only networks are rejected', async (t) => {
  t.match(refusal({ Name: 'a', ConfigOnly: true }), /ConfigOnly/)
})

t.test('a task shows its network in the older format', async (t) => {
  const [row] = asked
  if (row?.given === undefined) throw new Error('the first fixture is a network')
  const { sent, given } = row
  t.strictSame(formatTaskNetwork(networkOf({ ...(sent as object), Internal: true }, given)), {
    ID: given.Id,
    Version: { Index: 12 },
    CreatedAt: '2026-11-22T16:51:31.306Z',
    UpdatedAt: '2026-11-22T16:51:31.306Z',
    Spec: {
      Name: 'n1',
      Labels: {},
      DriverConfiguration: { Name: 'overlay' },
      Internal: true,
      IPAMOptions: { Driver: { Name: 'default' } },
      Scope: 'swarm',
    },
    DriverState: { Name: 'overlay', Options: { [vniOption]: given.Options[vniOption] } },
    IPAMOptions: {
      Driver: { Name: 'default' },
      Configs: [{ Subnet: '10.0.4.0/24', Gateway: '10.0.4.1' }],
    },
  })
})
