// Explains why an image could not be pulled. Engines and registries pass on low-level errors from
// their libraries. This file recognizes those errors and rewrites them with a suggested fix.
//
//   Get "https://reg.example/v2/": dial tcp: lookup reg.example on 10.0.0.2:53: no such host
//   --> reg.example was not found in DNS; check the name and /etc/resolv.conf

import { describeUnreachable } from '../base/system-faults.ts'
import { parseImage } from './image.ts'
import type { RegistryLogin } from './registry-login.ts'

interface Row {
  readonly said: RegExp
  /** An error code that core/base/system-faults.ts can describe. */
  readonly code: string
}

/**
 * Patterns for the error messages that Go programs produce when a connection fails. The first
 * matching pattern is used.
 */
const unreachable: readonly Row[] = [
  { said: /lookup \S+( on \S+)?: no such host/, code: 'ENOTFOUND' },
  { said: /lookup \S+( on \S+)?: /, code: 'EAI_AGAIN' },
  { said: /connection refused/, code: 'ECONNREFUSED' },
  { said: /network is unreachable/, code: 'ENETUNREACH' },
  { said: /no route to host/, code: 'EHOSTUNREACH' },
  {
    said: /i\/o timeout|Client\.Timeout|context deadline exceeded|request canceled while waiting|TLS handshake timeout/,
    code: 'ETIMEDOUT',
  },
  { said: /connection reset|broken pipe|\bEOF$/, code: 'ECONNRESET' },
  { said: /dial tcp/, code: 'EHOSTUNREACH' },
]

const directory = (host: string): string => `/etc/docker/certs.d/${host}`

/** Go's messages for TLS certificates that cannot be verified. */
const untrusted: readonly { readonly said: RegExp; readonly text: (host: string) => string }[] = [
  {
    said: /x509: certificate signed by unknown authority/,
    text: (host) =>
      `its certificate is signed by an unknown authority; put the CA certificate in ${directory(host)}/ca.crt`,
  },
  {
    said: /x509: certificate has expired or is not yet valid/,
    text: () =>
      "its certificate has expired or is not yet valid according to this node's clock; renew the certificate, or correct the clock",
  },
  { said: /x509: /, text: () => 'its certificate is not valid for this name' },
]

/**
 * Matches a container engine's error message about a failed HTTP request, and captures the host
 * name and the cause.
 */
const request = /(?:Get|Head|Post) "?https?:\/\/([^/"\s]+)[^"\s]*"?: (.*)$/s

/**
 * Docker 29 puts "error from registry:" before the registry's own text, and leaves out the error code.
 * That text is "You have reached your ... pull rate limit" on Docker Hub, and "retry-after" on ghcr.io.
 */
const rateLimit =
  /(?:^|: )toomanyrequests|429 Too Many Requests(?:$| - )|error from registry: .*(?:rate limit|too ?many ?requests|retry-after)/i
const serverError = /unexpected (?:HTTP status|status from \w+ request to \S+): 50[0234]\b/
/** Matches Docker Hub's pull limit, and a requested wait of ten seconds or more. */
const longLimit = /pull rate limit|retry-after: (?:\d+(?:h|m(?!s))|\d\d+(?:\.\d+)?s)/i

/** Reports whether an engine's pull has failed for a reason that may end within seconds. */
export function isBriefRefusal(message: string): boolean {
  return serverError.test(message) || (rateLimit.test(message) && !longLimit.test(message))
}

export interface EngineFault {
  readonly text: string
  /** True if the registry could not be reached, or has limited its requests. */
  readonly isUnreachable: boolean
}

/**
 * Rewrites an engine's error message in plain words. An unrecognized message is returned unchanged.
 */
export function explainEngine(message: string): EngineFault {
  const [whole, host = '', why = ''] = request.exec(message) ?? []
  if (rateLimit.test(message)) return { text: why || message, isUnreachable: true }
  const [, proxy] = /proxyconnect tcp: dial tcp:?(?: lookup)? ([^\s]+?):? /.exec(why) ?? []
  const way = unreachable.find(({ said }) => said.test(whole === undefined ? message : why))
  if (whole === undefined) return { text: message, isUnreachable: way !== undefined }
  if (way !== undefined) {
    const text = describeUnreachable(way.code, { host, proxy }) ?? why
    return { text, isUnreachable: true }
  }
  const doubt = untrusted.find(({ said }) => said.test(why))
  if (doubt !== undefined) {
    return { text: `${host} is not trusted: ${doubt.text(host)}`, isUnreachable: false }
  }
  if (why.includes('server gave HTTP response to HTTPS client')) {
    const text = `${host} does not use HTTPS: if that is intended, list it under "insecure-registries" in /etc/docker/daemon.json`
    return { text, isUnreachable: false }
  }
  return { text: why, isUnreachable: false }
}

/**
 * The context of a pull: the image, the registry, the credentials that were used, and the command
 * for logging in.
 */
interface Asked {
  readonly name: string
  readonly domain: string
  readonly login: RegistryLogin | undefined
  readonly logIn: string
  readonly owner: LoginOwner
}

/**
 * The source of the credentials for a pull. Credentials of a service or a client take precedence
 * over those of the cluster.
 */
type LoginOwner = 'cluster' | 'service' | 'client'

/** Maps the errors of registries and engines to explanations. The first matching row is used. */
const refusals: readonly {
  readonly said: RegExp
  readonly text: (asked: Asked, ...parts: readonly (string | undefined)[]) => string
}[] = [
  {
    said: /manifest unknown|manifest for \S+ not found|failed to resolve reference \S+ \S+: not found/i,
    text: ({ name, domain }) => `No such image: ${name}: ${domain} has no image with this name`,
  },
  {
    said: /does not take the login|no basic auth credentials|\bunauthorized\b|error from registry: (?:authentication required|incorrect username)/i,
    text: ({ domain, login, ...asked }) =>
      login === undefined
        ? wantsLogin({ domain, login, ...asked })
        : `${domain} rejected the credentials${login.user && ` of ${login.user}`}: ${renewal({ domain, login, ...asked })}`,
  },
  {
    // When a registry denies access to an authenticated user, the cause is either a missing image
    // or a missing permission. The registry does not say which.
    said: /pull access denied|access to the resource is denied|error from registry: denied/i,
    text: (asked) =>
      asked.login === undefined
        ? wantsLogin(asked)
        : `${asked.domain} has no image ${asked.name} that ${asked.login.user || 'this account'} may pull: check the name and the permissions`,
  },
  {
    said: rateLimit,
    text: ({ domain, login, logIn }) =>
      `the pull rate limit of ${domain} has been reached: try again later${login === undefined ? `, or log in for a higher limit: ${logIn}` : ''}`,
  },
  {
    // Only the built-in runtime lists the available platforms in its error message.
    said: /no matching manifest for (\S+) in the manifest list entries(?:: there is (.*))?/,
    text: ({ name }, machine, others) =>
      `${name} is not available for the platform ${machine}${others === undefined ? '' : ` (only for ${others})`}: push an image for that platform`,
  },
  {
    said: /unexpected (?:HTTP status|status from \w+ request to \S+): (.*)$/,
    text: ({ domain }, status) =>
      `${domain} responded with ${status}: try again later, or check its log`,
  },
  {
    said: /no space left on device/,
    text: ({ name }) =>
      `the node has no disk space left for ${name}: free up space on that node or enlarge its disk; if its images can be pulled or imported again, "agent node exec NODE agent image prune --all" deletes all unused images`,
  },
]

function wantsLogin({ name, domain, logIn }: Asked): string {
  return `${domain} requires credentials for ${name}, or has no such image: check the name, or run ${logIn}`
}

function renewal({ domain, logIn, owner }: Asked): string {
  if (owner === 'cluster') return `log in again with ${logIn}`
  const again = `log in again with docker login${domain === 'docker.io' ? '' : ` ${domain}`}`
  return owner === 'client' ? again : `${again}, then update the service --with-registry-auth`
}

/**
 * Reports whether a container engine's error message names neither the registry nor a fix. `image
 * pull` rewrites only these messages, because scripts rely on the wording of the other messages.
 * This function must match the message text, because the engine sends no status code for a failure
 * after the pull has started.
 */
export function lacksRemedy(failure: string): boolean {
  return /^(unauthorized|toomanyrequests|error from registry:)|no basic auth credentials$|no space left on device/.test(
    failure,
  )
}

/**
 * Explains a failure in which Skep's own web proxy has responded instead of a registry. Returns
 * undefined for any other failure. The proxy's response is written in net/web/client.ts.
 */
export function explainOwnProxy(failure: string): string | undefined {
  const [, host] = /no service in this cluster has the host name ([\w.:-]+)/.exec(failure) ?? []
  return host === undefined ? undefined : `no registry is running on ${host}`
}

/**
 * Explains why an image could not be pulled. `login` holds the credentials that were sent to the
 * registry.
 */
export function explainPull(
  name: string,
  pull: {
    readonly failure: string
    readonly login: RegistryLogin | undefined
    readonly owner?: LoginOwner
  },
): string {
  const { failure, login, owner = 'cluster' } = pull
  const domain = parseImage(name)?.domain ?? 'docker.io'
  const logIn = domain === 'docker.io' ? 'agent login' : `agent login ${domain}`
  const missing = (why: string): string =>
    `No such image: ${name}: ${why}; check the name, or run agent image push ${name}`
  const ofProxy = explainOwnProxy(failure)
  if (ofProxy !== undefined) return missing(ofProxy)
  for (const { said, text } of refusals) {
    const [whole, ...parts] = said.exec(failure) ?? []
    if (whole !== undefined) return text({ name, domain, login, logIn, owner }, ...parts)
  }
  const { text } = explainEngine(failure)
  if (domain !== 'localhost' || !/^localhost\S* refuses connections/.test(text)) return text
  return missing('no registry is running on localhost')
}
