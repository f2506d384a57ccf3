// Defines the service labels that affect what a DNS name resolves to.

import type { Labels } from './meta.ts'

/**
 * The label that holds the stack's name on every object of the stack. If several services share a
 * DNS name, a task reaches those of its own stack.
 */
export const namespaceLabel = 'com.docker.stack.namespace'

/**
 * If this service label has the value "all", the service's DNS names also resolve to tasks that are
 * still starting. The members of some clustered databases must find each other before they become
 * healthy. Such a database can use the DNS name all.SERVICE, which always includes starting tasks.
 * It needs this label only if it cannot be configured to use that name.
 */
export const nameScopeLabel = 'skep.dns'

export const nameScopes = ['healthy', 'all'] as const

/** Reports whether the DNS names of a service with these labels include its starting tasks. */
export function resolvesToAllTasks(labels: Labels): boolean {
  return labels[nameScopeLabel] === 'all'
}

/**
 * If this service label is "true", the service's DNS names resolve to its containers, as under Docker
 * Compose. The mode dnsrr cannot express this, because it excludes ingress ports and starting tasks.
 * The service keeps its virtual IPs, to which the names resolve on older agents.
 */
export const containerDnsLabel = 'io.skep.stack.container-dns'

export function resolvesToContainers(labels: Labels): boolean {
  return labels[containerDnsLabel] === 'true'
}

/** The service label that sets the domain name of the containers, like `docker run --domainname`. */
export const domainNameLabel = 'skep.domainname'

/** Returns the reason why a value of the domain name label is invalid, or undefined if it is valid. */
export function domainNameFault(value: string): string | undefined {
  return /^[\w.-]{1,64}$/.test(value)
    ? undefined
    : `"${value}" is not a domain name: use at most 64 letters, digits, ".", "_" and "-"`
}

/**
 * The service label that gives other services or containers additional names, which only the tasks
 * of this service can resolve. Its value is `NAME:ALIAS, ...`, as in `docker run --link`.
 */
export const linksLabel = 'skep.links'

export interface Link {
  readonly name: string
  readonly alias: string
}

/** Returns the links of a service. Invalid items are skipped. */
export function linksOf(labels: Labels): readonly Link[] {
  return (labels[linksLabel] ?? '').split(',').flatMap((item) => readLink(item) ?? [])
}

/** Returns the reason why a value of the links label is invalid, or undefined if it is valid. */
export function linksFault(value: string): string | undefined {
  const wrong = value.split(',').find((item) => readLink(item) === undefined)
  return wrong === undefined ? undefined : `"${wrong}" is not a valid link: write NAME:ALIAS`
}

function readLink(text: string): Link | undefined {
  const [, name, alias] = /^([\w.-]+):([\w.-]+)$/.exec(text.trim()) ?? []
  return name === undefined || alias === undefined ? undefined : { name, alias }
}
