// Helpers for testing host names on a small cluster. They create services with names, sign
// certificates in place of a manager's agent, and inspect what the nodes serve.

import { asId, type SecretId } from '../../../../core/base/id.ts'
import { encodeText } from '../../../../core/base/text.ts'
import type { HostSite } from '../../../../core/dispatch/host-table.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { spec } from './one-service.ts'
import type { SmallCluster } from './small-cluster.ts'

/**
 * Returns the spec of a service with a `skep.host` label. `options` become `skep.host.*` labels.
 */
export function named(
  host: string,
  more: Partial<ServiceSpec> & {
    readonly options?: Labels
    readonly image?: string
    readonly replicas?: number
  } = {},
): ServiceSpec {
  const { options = {}, image = 'good', replicas = 1, ...rest } = more
  const below = Object.entries(options).map(([name, value]) => [`skep.host.${name}`, value])
  const labels = { 'skep.host': host, ...Object.fromEntries(below), ...rest.labels }
  return spec(image, {}, { mode: { type: 'replicated', replicas }, ...rest, labels })
}

export function makeSecret(cluster: SmallCluster, name: string, labels: Labels = {}): SecretId {
  const secret = { name, labels, data: encodeText('pem') }
  return asId<SecretId>(cluster.submit({ type: 'secret.create', spec: secret }).id)
}

/** Returns fake PEM data that core accepts. The key contains the text "key of NAME". */
export function keysOf(name: string): { readonly chain: string; readonly key: string } {
  const block = (kind: string, text: string): string => `-----BEGIN ${kind}-----\n${text}\n`
  return {
    chain: block('CERTIFICATE', name) + block('CERTIFICATE', 'its issuer'),
    key: block('PRIVATE KEY', `key of ${name}`),
  }
}

/** Signs all pending certificates of the internal CA, as a manager's agent would. */
export function signAll(cluster: SmallCluster): void {
  for (const { name, signing } of cluster.view.all('certificate')) {
    if (signing === undefined) continue
    cluster.submit({ type: 'certificate.signed', name, ...keysOf(name), ...signing })
  }
}

export function siteOn(cluster: SmallCluster, node: string, name: string): HostSite | undefined {
  return cluster.worker(node).hosts.sites.find((site) => site.name === name)
}

/**
 * Returns a node's backends for the shortest path of a host name, as "here:80" for a local task or
 * "n2:80" for a remote task.
 */
export function backendsOn(
  cluster: SmallCluster,
  node: string,
  name: string,
): readonly string[] | undefined {
  const key = siteOn(cluster, node, name)?.routes.at(-1)?.upstream
  const upstream = cluster.worker(node).hosts.upstreams.find((each) => each.key === key)
  return upstream?.backends
    .map((backend) => `${'address' in backend ? 'here' : backend.nodeId}:${backend.port}`)
    .sort()
}

export function labelNode(cluster: SmallCluster, name: string, labels: Labels): void {
  const node = cluster.view.get('node', name)
  if (node === undefined) throw new Error(`no node ${name}`)
  const { id, version } = node
  cluster.submit({ type: 'node.update', id, version, spec: { ...node.spec, labels } })
}
