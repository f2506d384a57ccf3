// Converts the keys that give a service additional DNS names under Compose's rules. The names from
// `hostname` and the default container names (PROJECT-SERVICE-1) need no conversion, because
// net/dns/zone.ts derives them from the tasks. This file also builds the container labels by which
// users of the Docker socket recognize a project's containers.

import {
  composeProjectLabel,
  composeServiceLabel,
  containerNameLabel,
  exposeLabel,
  readPortRange,
} from '../../object/container-labels.ts'
import {
  containerDnsLabel,
  domainNameLabel,
  linksLabel,
  nameScopeLabel,
} from '../../object/name-scope.ts'
import { scopedName } from '../../object/stack-names.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { errorAt } from '../place.ts'
import { type Json, prune } from '../stack-json.ts'

/** Returns the names by which other containers reach the service on each of its networks. */
export function serviceAliases(key: string, file: ComposeFile): readonly string[] {
  const name = file.rules === 'compose' ? file.services[key]?.container_name : undefined
  return name === undefined || name === key ? [key] : [withoutSlash(name), key]
}

/** Docker accepts a container name with a leading slash. */
function withoutSlash(name: string): string {
  return name.replace(/^\//, '')
}

/**
 * Returns the container labels of a new stack. Docker Compose leaves these containers alone, because
 * they lack its labels for the configuration's hash and for one-off containers.
 */
export function projectLabels(
  key: string,
  { stack, file }: { readonly stack: string; readonly file: ComposeFile },
): Json {
  if (file.edition === undefined) return {}
  const { container_name: name = '', expose = [] } = file.services[key] ?? {}
  return prune({
    [composeProjectLabel]: stack,
    [composeServiceLabel]: key,
    [containerNameLabel]: withoutSlash(name),
    [exposeLabel]: [...new Set(expose.filter(readPortRange))].sort().join(','),
  })
}

/**
 * Reports whether the service's name leads to its containers instead of a virtual IP. A start-first
 * update changes a replica's address, which would cut off the clients that resolve the name once.
 */
function hasContainerDns({ edition }: ComposeFile, { deploy = {} }: ComposeService): boolean {
  const isChosen = deploy.endpoint_mode !== undefined || Boolean(deploy.labels?.[nameScopeLabel])
  const orders = [deploy.update_config?.order, deploy.rollback_config?.order]
  return edition !== undefined && !isChosen && !orders.includes('start-first')
}

/** Returns the labels for `links`, `external_links`, `domainname` and the kind of DNS records. */
export function nameLabels(
  key: string,
  { stack, file }: { readonly stack: string; readonly file: ComposeFile },
): Json {
  if (file.rules !== 'compose') return {}
  const service = file.services[key] ?? {}
  const own = (service.links ?? []).map(splitLink).map(([name, alias], index) => {
    if (Object.hasOwn(file.services, name)) return [scopedName(stack, name), alias] as const
    const message = `there is no service ${JSON.stringify(name)} in the file; use external_links for a service of another stack`
    throw errorAt(['services', key, 'links', index], message)
  })
  // A link without an alias adds no name, because containers on a network already reach each other.
  const links = [...own, ...(service.external_links ?? []).map(splitLink)].flatMap(
    ([name, alias]) => (alias === undefined ? [] : `${name}:${alias}`),
  )
  return prune({
    [linksLabel]: [...new Set(links)].sort().join(','),
    [domainNameLabel]: service.domainname,
    [containerDnsLabel]: hasContainerDns(file, service) ? 'true' : '',
  })
}

/** Returns the keys of the services that a service links to. */
export function linkedServices({ links = [] }: ComposeService): readonly string[] {
  return links.map((link) => splitLink(link)[0])
}

function splitLink(link: string): readonly [name: string, alias: string | undefined] {
  const at = link.indexOf(':')
  return at < 0 ? [link, undefined] : [link.slice(0, at), link.slice(at + 1)]
}
