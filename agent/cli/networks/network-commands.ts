// The command table of `agent network`.

import { atLeast, type CliCommand, exactly, none } from '../command.ts'
import { confirmFlag, inspectFormatFlag, listFormatHelp } from '../flags/common-flags.ts'
import { withTaskNames } from '../tasks/task-commands.ts'

const commands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'connect',
    usage: '[OPTIONS] NETWORK CONTAINER',
    short: 'Connect a container to a network',
    arguments: exactly(2),
    flags: [
      { name: 'ip', kind: 'ip', help: 'IPv4 address (e.g., "172.30.100.104")' },
      { name: 'ip6', kind: 'ip', help: 'IPv6 address (e.g., "2001:db8::33")' },
      { name: 'link', kind: 'list', help: 'Add link to another container' },
      { name: 'alias', kind: 'strings', help: 'Add network-scoped alias for the container' },
      {
        name: 'link-local-ip',
        kind: 'ipSlice',
        help: 'Add a link-local address for the container',
      },
      { name: 'driver-opt', kind: 'strings', help: 'driver options for the network' },
      {
        name: 'gw-priority',
        kind: 'int',
        help: 'Highest gw-priority provides the default gateway. Accepts positive and negative values.',
      },
    ],
    run: async (context) => (await import('./network.ts')).connectNetwork(context),
  },
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] NETWORK',
    short: 'Create a network',
    arguments: exactly(1),
    flags: [
      {
        name: 'driver',
        short: 'd',
        kind: 'string',
        help: 'Driver to manage the Network',
        default: 'bridge',
      },
      {
        name: 'opt',
        short: 'o',
        kind: 'map',
        help: 'Set driver specific options',
        default: 'map[]',
      },
      { name: 'label', kind: 'labelList', help: 'Set metadata on a network' },
      {
        name: 'internal',
        kind: 'bool',
        help: 'Restrict external access to the network',
      },
      {
        name: 'ipv4',
        kind: 'bool',
        help: 'Enable or disable IPv4 address assignment',
        default: 'true',
      },
      { name: 'ipv6', kind: 'bool', help: 'Enable or disable IPv6 address assignment' },
      {
        name: 'attachable',
        kind: 'bool',
        help: 'Enable manual container attachment',
        since: '1.25',
      },
      { name: 'ingress', kind: 'bool', help: 'Create swarm routing-mesh network', since: '1.29' },
      { name: 'scope', kind: 'string', help: "Control the network's scope", since: '1.30' },
      {
        name: 'config-only',
        kind: 'bool',
        help: 'Create a configuration only network',
        since: '1.30',
      },
      {
        name: 'config-from',
        kind: 'string',
        help: 'The network from which to copy the configuration',
        since: '1.30',
      },
      {
        name: 'ipam-driver',
        kind: 'string',
        help: 'IP Address Management Driver',
        default: 'default',
      },
      {
        name: 'subnet',
        kind: 'strings',
        help: 'Subnet in CIDR format that represents a network segment',
      },
      { name: 'ip-range', kind: 'strings', help: 'Allocate container ip from a sub-range' },
      {
        name: 'gateway',
        kind: 'ipSlice',
        help: 'IPv4 or IPv6 Gateway for the master subnet',
      },
      {
        name: 'aux-address',
        kind: 'map',
        help: 'Auxiliary IPv4 or IPv6 addresses used by Network driver',
        default: 'map[]',
      },
      {
        name: 'ipam-opt',
        kind: 'map',
        help: 'Set IPAM driver specific options',
        default: 'map[]',
      },
    ],
    run: async (context) => (await import('./network.ts')).createNetwork(context),
  },
  {
    type: 'command',
    name: 'disconnect',
    usage: '[OPTIONS] NETWORK CONTAINER',
    short: 'Disconnect a container from a network',
    arguments: exactly(2),
    flags: [
      {
        name: 'force',
        short: 'f',
        kind: 'bool',
        help: 'Force the container to disconnect from a network',
      },
    ],
    run: async (context) => (await import('./network.ts')).disconnectNetwork(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] NETWORK [NETWORK...]',
    short: 'Display detailed information on one or more networks',
    arguments: atLeast(1),
    flags: [
      inspectFormatFlag,
      { name: 'verbose', short: 'v', kind: 'bool', help: 'Verbose output for diagnostics' },
    ],
    run: async (context) => (await import('./network.ts')).inspectNetworks(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List networks',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display network IDs' },
      { name: 'no-trunc', kind: 'bool', help: 'Do not truncate the output' },
      { name: 'format', kind: 'string', help: listFormatHelp },
      {
        name: 'filter',
        short: 'f',
        kind: 'filter',
        help: 'Provide filter values (e.g. "driver=bridge")',
      },
    ],
    run: async (context) => (await import('./network.ts')).listNetworks(context),
  },
  {
    type: 'command',
    name: 'prune',
    usage: '[OPTIONS]',
    short: 'Remove all unused networks',
    arguments: none,
    flags: [
      { ...confirmFlag, short: 'f' },
      {
        name: 'filter',
        kind: 'filter',
        help: 'Provide filter values (e.g. "until=<timestamp>")',
      },
    ],
    run: async (context) => (await import('./network.ts')).pruneNetworks(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: 'NETWORK [NETWORK...]',
    short: 'Remove one or more networks',
    arguments: atLeast(1),
    flags: [
      {
        name: 'force',
        short: 'f',
        kind: 'bool',
        help: 'Do not error if the network does not exist',
      },
      {
        name: 'yes',
        short: 'y',
        kind: 'bool',
        help: 'Remove the ingress network without a prompt',
      },
    ],
    run: async (context) => (await import('./network.ts')).removeNetworks(context),
  },
]

export const networkCommands: readonly CliCommand[] = commands.map(withTaskNames)
