// Builds deployments of the stack "shop" that are large in one dimension. A test checks that their work
// grows linearly, and a benchmark sends the largest ones to a real manager.

import { limits } from '../../core/base/limits.ts'

type Json = Readonly<Record<string, unknown>>

export interface LargeStack {
  /** The largest count that the limits allow. */
  readonly countMax: number
  /** Builds the request. Another `version` renames or moves every item. */
  readonly build: (count: number, version: number) => Json
}

interface Parts {
  readonly labels?: Json
  readonly container?: Json
  readonly task?: Json
  readonly ports?: readonly Json[]
  readonly replicas?: number
}

const ofStack = { 'com.docker.stack.namespace': 'shop' }

export function times<T>(count: number, make: (at: number) => T): T[] {
  return Array.from({ length: count }, (_, at) => make(at))
}

export function serviceJson(key: string | number, parts: Parts = {}): { readonly Spec: Json } {
  return {
    Spec: {
      Name: `shop_s${key}`,
      Labels: { ...ofStack, ...parts.labels },
      Mode: { Replicated: { Replicas: parts.replicas ?? 1 } },
      TaskTemplate: { ContainerSpec: { Image: 'good:1', ...parts.container }, ...parts.task },
      EndpointSpec: { Ports: parts.ports ?? [] },
    },
  }
}

const volume = (name: string): Json => ({
  Type: 'volume',
  Source: `shop_${name}`,
  Target: `/${name}`,
})
const port = (at: number): Json => ({ TargetPort: 80, PublishedPort: 10_000 + at })
const network = (name: string): Json => ({
  Name: `shop_${name}`,
  Driver: 'overlay',
  Labels: ofStack,
})
const map = (names: readonly string[]): Json =>
  Object.fromEntries(names.map((name) => [name, name]))

/** A stack of many services, which keep their names in all versions. */
function services(countMax: number, parts: (at: number, version: number) => Parts): LargeStack {
  return {
    countMax,
    build: (count, version) => ({
      Services: times(count, (at) => serviceJson(at, parts(at, version))),
    }),
  }
}

/** A stack of one service with a long list. */
function list(countMax: number, parts: (names: readonly string[]) => Parts): LargeStack {
  return {
    countMax,
    build: (count, version) => ({
      Services: [serviceJson(0, parts(times(count, (at) => `v${version}n${at}`)))],
    }),
  }
}

const most = limits.stackServicesMax

export const largeStacks: Readonly<Record<string, LargeStack>> = {
  'plain services': services(most, (_, version) => ({ container: { Image: `good:${version}` } })),
  'services with 100 variables': services(most, (at, version) => ({
    container: { Env: times(100, (n) => `VARIABLE_${n}=value ${version} of ${at}`) },
  })),
  'services with large variables': services(most, (at, version) => ({
    container: { Env: [`A=${version} ${at} ${'x'.repeat(3_900)}`] },
  })),
  'services that pass on volumes': services(most, (at, version) => ({
    container: { Mounts: [volume(`v${at + version}`)] },
  })),
  'services that share a volume': services(most, (_, version) => ({
    container: { Mounts: [volume(`v${version}`)] },
  })),
  'services with copies': services(most, (at, version) => ({
    labels: { 'skep.volume.copies': String(version + 1) },
    container: { Mounts: [volume(`v${at}`)] },
  })),
  'services with ports': services(most, (at, version) => ({ ports: [port(at + version * most)] })),
  'services with domains': services(999, (at, version) => ({
    labels: { 'skep.host': `v${version}n${at}.shop.localhost` },
  })),
  'a chain of dependencies': services(most, (at, version) => ({
    labels: { 'skep.depends-on': at < version ? '' : `shop_s${at - version}` },
  })),
  'services on one network': {
    countMax: most,
    build: (count, version) => ({
      Networks: [{ ...network('n'), IPAM: { Config: [{ Subnet: '100.64.0.0/16' }] } }],
      Services: times(count, (at) =>
        serviceJson(at, {
          container: { Image: `good:${version}` },
          task: { Networks: [{ Target: 'shop_n' }] },
        }),
      ),
    }),
  },
  'renamed services': {
    countMax: most,
    build: (count, version) => ({
      Services: times(count, (at) =>
        serviceJson(`${version}-${at}`, {
          container: { Mounts: [volume('v')] },
          ports: [port(at)],
        }),
      ),
      Spared: times(count, (at) => `shop_other${at}`),
    }),
  },
  networks: {
    countMax: 1_000,
    build: (count, version) => ({
      Networks: times(count, (at) => ({ ...network(`n${at}`), Internal: version > 1 })),
      Services: times(count, (at) =>
        serviceJson(at, { task: { Networks: [{ Target: `shop_n${at}` }] } }),
      ),
    }),
  },
  files: {
    countMax: 10_000,
    build: (count, version) => ({
      Files: times(count, (at) => ({ ID: 'new', Name: `shop_v${version}n${at}`, Labels: ofStack })),
    }),
  },
  replicas: {
    countMax: 10_000,
    build: (count, version) => ({
      Services: [serviceJson(0, { replicas: version > 1 ? 1 : count })],
    }),
  },
  'replicas with their own volumes': {
    countMax: 10_000,
    build: (replicas, version) => ({
      Services: [
        serviceJson(0, { replicas, container: { Mounts: [volume(`v${version}-{{.Task.Slot}}`)] } }),
      ],
    }),
  },
  variables: list(10_000, (names) => ({ container: { Env: names.map((name) => `${name}=1`) } })),
  arguments: list(10_000, (Args) => ({ container: { Args } })),
  capabilities: list(10_000, (names) => ({
    container: { CapabilityAdd: names, CapabilityDrop: names },
  })),
  sysctls: list(10_000, (names) => ({ container: { Sysctls: map(names) } })),
  labels: list(999, (names) => ({
    labels: map(names),
    container: { Labels: map(names.map((name) => `skep.${name}`)) },
  })),
  volumes: list(1_000, (names) => ({ container: { Mounts: names.map(volume) } })),
  'bind mounts': list(1_000, (names) => ({
    container: { Mounts: names.map((name) => ({ Source: `/srv/${name}`, Target: `/${name}` })) },
  })),
  ports: list(1_000, (names) => ({ ports: names.map((Name, at) => ({ ...port(at), Name })) })),
  constraints: list(1_000, (names) => ({
    task: { Placement: { Constraints: names.map((name) => `node.labels.${name}!=a`) } },
  })),
  preferences: list(64, (names) => ({
    task: {
      Placement: {
        Preferences: names.map((name) => ({ Spread: { SpreadDescriptor: `node.labels.${name}` } })),
      },
    },
  })),
  'generic resources': list(1_000, (names) => ({
    task: {
      Resources: {
        Reservations: {
          GenericResources: names.map((Kind) => ({ DiscreteResourceSpec: { Kind, Value: 1 } })),
        },
      },
    },
  })),
}
