// Computes the grants that labels need. A label that begins with "skep." or "io.skep." and has no
// row for its place in core/spec/label-table.ts needs the grant "label:NAME".

import { present } from '../../base/assert.ts'
import { knownDependencies } from '../../object/dependency.ts'
import { serviceInAuthUrl } from '../../object/domains/auth-url.ts'
import { hostRoutesOf, readHostTargets } from '../../object/domains/host-labels.ts'
import { fixedAddressesOf } from '../../object/fixed-address.ts'
import { hostAccessOf } from '../../object/host-access.ts'
import type { Labels } from '../../object/meta.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isNodeSecretName } from '../../object/node-secrets.ts'
import { type PortConfig, withAddress } from '../../object/service.ts'
import { backupPolicyOf } from '../../object/volume/storage-labels.ts'
import { caddyClaims } from '../../proxy-labels/caddy.ts'
import { isCaddyLabel } from '../../proxy-labels/caddy-labels.ts'
import { pathOfPrefix } from '../../proxy-labels/claim.ts'
import { traefikClaims } from '../../proxy-labels/traefik.ts'
import { traefikContainer } from '../../proxy-labels/traefik-arguments.ts'
import { sortTraefikLabels } from '../../proxy-labels/traefik-labels.ts'
import { parseBoundPorts } from '../../spec/bound-ports.ts'
import { type GrantRule, type LabelPlace, labelRowAt } from '../../spec/label-table.ts'
import { liftable } from '../../spec/lifted-labels.ts'
import { type Grant, plainPath } from './grants.ts'
import { isOwnName, lookupsOf, type ServiceScope } from './scope.ts'

export function serviceLabelNeeds(labels: Labels, scope: ServiceScope): readonly Grant[] {
  // The arguments of a Traefik service change the meaning of the labels of all services.
  const settings: Grant[] = traefikContainer(scope.spec) === undefined ? [] : ['proxy:settings']
  return [...needsOf(labels, ['service'], scope), ...proxyNeeds(labels, scope), ...settings]
}

/** A service label on a container counts only once it is lifted, but a proxy may read any label. */
export function containerLabelNeeds(labels: Labels, scope: ServiceScope): readonly Grant[] {
  const others = Object.entries(labels).filter(
    ([label]) => !labelRowAt(label, 'service', 'container'),
  )
  const stack = labels[namespaceLabel] ?? scope.stack
  return [
    ...plainLabelNeeds(Object.fromEntries(others)),
    ...proxyNeeds(labels, scope),
    ...(stack === scope.stack ? [] : [`label:${namespaceLabel}` as const]),
  ]
}

/** Returns the needs of the labels of a secret or config. */
export function dataLabelNeeds(labels: Labels): readonly Grant[] {
  return needsOf(labels, ['secret', 'config'], undefined)
}

/** The labels for copies and backups need their grants when they are lifted to the service. */
export function volumeLabelNeeds(labels: Labels): readonly Grant[] {
  const others = Object.entries(labels).filter(([label]) => !liftable.volume.includes(label))
  return plainLabelNeeds(Object.fromEntries(others))
}

/** Returns the needs of labels in a place for which Skep defines none, such as a network. */
export function plainLabelNeeds(labels: Labels): readonly Grant[] {
  return needsOf(labels, [], undefined)
}

export function portNeeds({ publishedPort, protocol, hostAddress }: PortConfig): Grant {
  return publishedPort
    ? `port:${withAddress(hostAddress, publishedPort)}/${protocol}`
    : 'port:dynamic'
}

function needsOf(
  labels: Labels,
  places: readonly LabelPlace[],
  scope: ServiceScope | undefined,
): readonly Grant[] {
  return Object.entries(labels).flatMap(([label, value]): readonly Grant[] => {
    if (!/^(io\.)?skep\./.test(label)) return []
    const rule = labelRowAt(label, ...places)?.grant
    if (rule === undefined) return [`label:${label}`]
    if (rule === 'free' || value === '') return []
    // An alert target receives the conditions of the whole cluster.
    if (rule === 'alerts') return ['alerts:all']
    return serviceRules[rule](value, present(scope, `the service of label ${label}`))
  })
}

const eachItem = (kind: 'device' | 'namespace') => (value: string) =>
  value.split(',').map((item) => `${kind}:${item.trim()}` as const)

const serviceRules: Readonly<
  Record<Exclude<GrantRule, 'alerts'>, (value: string, scope: ServiceScope) => readonly Grant[]>
> = {
  address: (_, { spec }) => fixedAddressesOf(spec.labels).map((each) => `address:${each}` as const),
  backup: backupNeeds,
  certificate: (_, scope) => {
    const https = hostRoutesOf(scope.spec.labels)[0]?.https
    // Even the stack's own DNS provider needs a grant, because a manager connects to its address.
    if (https?.type === 'dns') return [`dns:${https.name}`]
    return hostSecretNeeds(https?.type === 'secret' ? https.name : undefined, scope)
  },
  'depends-on': (_, scope) =>
    knownDependencies(scope.spec.labels)
      .filter(({ service }) => !isOwnName(scope, 'service', service))
      .map(({ service }) => `depends-on:${service}` as const),
  'device-items': eachItem('device'),
  'device-paths': (_, { spec }) =>
    hostAccessOf(spec.labels).devices.map(({ path }) => `device:${path}` as const),
  'forward-auth': forwardAuthNeeds,
  host: (value) => readHostTargets(value).map(({ name, path }) => hostNeeds(name, path)),
  namespace: (value) =>
    eachItem('namespace')(value).filter((each) => each !== 'namespace:cgroup:private'),
  'network-of': (name, scope) => (isOwnName(scope, 'service', name) ? [] : [`network-of:${name}`]),
  // A task gets only secrets of its own stack, but a setting of the cluster may read one of those.
  'node-secrets': (_, scope) =>
    [...lookupsOf(scope).reservedSecrets()].flatMap((name = '') =>
      isNodeSecretName(scope.spec.labels, name, `${scope.stack}_`)
        ? [`secret:${name}` as const]
        : [],
    ),
  passwords: (_, scope) => hostSecretNeeds(hostRoutesOf(scope.spec.labels)[0]?.authSecret, scope),
  port: (value) => parseBoundPorts(value).map(portNeeds),
  privileged: (value) => (value === 'false' ? [] : ['security:privileged']),
  'recorded-paths': recordedPathNeeds,
}

function hostNeeds(name: string, path: string): Grant {
  return `host:${name}${path === '/' ? '' : path}`
}

function hostSecretNeeds(name: string | undefined, scope: ServiceScope): readonly Grant[] {
  return name === undefined || isOwnName(scope, 'secret', name) ? [] : [`host-secret:${name}`]
}

function backupNeeds(_: string, { stack, spec }: ServiceScope): readonly Grant[] {
  const { targetName } = backupPolicyOf(spec.labels)
  return [`${targetName.startsWith(`${stack}_`) ? 'backup-own' : 'backup'}:${targetName}`]
}

/** Nodes send requests to this server from their own network, and clients see its responses. */
function forwardAuthNeeds(_: string, scope: ServiceScope): readonly Grant[] {
  const url = hostRoutesOf(scope.spec.labels)[0]?.forwardAuth?.url
  if (url === undefined) return []
  const name = serviceInAuthUrl(url)?.name
  if (name === undefined) return [`forward-auth:${url.replace(/(?<=^\w+:\/\/)[^/?#\\]*@/, '')}`]
  // If the stack has no service with a short name, the name refers to a service outside the stack.
  const isShort = !name.includes('_') && scope.view.named('service', name) === undefined
  return isShort || isOwnName(scope, 'service', name) ? [] : [`forward-auth:${name}`]
}

/** The next `stack deploy`, which an administrator may run, mounts the paths in this label. */
function recordedPathNeeds(value: string): readonly Grant[] {
  try {
    return Object.values(JSON.parse(value).paths).flatMap((path) =>
      typeof path === 'string' && path.startsWith('/')
        ? [`bind-ro:${plainPath(path)}` as const]
        : [],
    )
  } catch {
    // `stack deploy` ignores a value that it cannot read.
    return []
  }
}

/**
 * Traefik's middlewares and Caddy's sites are shared by all services, so any such label can affect
 * other stacks. The labels count even if Skep does not read them, because a real proxy may.
 */
function proxyNeeds(labels: Labels, { spec }: ServiceScope): readonly Grant[] {
  if (sortTraefikLabels(labels) === undefined && !Object.keys(labels).some(isCaddyLabel)) return []
  const claims = [traefikClaims, caddyClaims].flatMap((read) => read([{ ...spec, labels }]).flat())
  const hosts = claims
    .filter(({ name, schemes }) => name !== undefined || schemes.length > 0)
    .map(({ name, isPattern, prefix }) =>
      name === undefined || isPattern === true ? 'host:*' : hostNeeds(name, pathOfPrefix(prefix)),
    )
  return ['proxy:labels', ...hosts]
}
