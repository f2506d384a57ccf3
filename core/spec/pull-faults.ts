// Why an image does not come, in words for whoever typed its name. Engines pass on what their libraries say, and
// registries what theirs do; here it is read, and told with what helps.
//
//   Get "https://reg.example/v2/": dial tcp: lookup reg.example on 10.0.0.2:53: no such host
//   --> reg.example is not found: no name server knows it; check the name, and /etc/resolv.conf

import { describeUnreached } from '../base/system-faults.ts'
import { parseImage } from './image.ts'
import type { RegistryLogin } from './registry-login.ts'

interface Row {
  readonly said: RegExp
  /** A code of core/base/system-faults.ts. */
  readonly code: string
}

/** What Go says of a way that leads nowhere. The first that fits. */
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

/** What it says of whom it has reached and does not trust. */
const untrusted: readonly { readonly said: RegExp; readonly text: (host: string) => string }[] = [
  {
    said: /x509: certificate signed by unknown authority/,
    text: (host) =>
      `nobody whom this node trusts has signed its certificate; put the CA's into ${directory(host)}/ca.crt`,
  },
  {
    said: /x509: certificate has expired or is not yet valid/,
    text: () =>
      "its certificate has expired, or is not valid yet, by this node's clock; renew it, or set the clock",
  },
  { said: /x509: /, text: () => 'its certificate is for other names' },
]

/** The request that an engine has made, with the host, and what came of it. */
const request = /(?:Get|Head|Post) "?https?:\/\/([^/"\s]+)[^"\s]*"?: (.*)$/s

export interface EngineFault {
  readonly text: string
  /** Nobody was reached. */
  readonly isUnreachable: boolean
}

/** An engine's message in words; as it was, if it is none of its libraries'. */
export function explainEngine(message: string): EngineFault {
  const [whole, host = '', why = ''] = request.exec(message) ?? []
  const [, proxy] = /proxyconnect tcp: dial tcp:?(?: lookup)? ([^\s]+?):? /.exec(why) ?? []
  const way = unreachable.find(({ said }) => said.test(whole === undefined ? message : why))
  if (whole === undefined) return { text: message, isUnreachable: way !== undefined }
  if (way !== undefined) {
    const text = describeUnreached(way.code, { host, proxy }) ?? why
    return { text, isUnreachable: true }
  }
  const doubt = untrusted.find(({ said }) => said.test(why))
  if (doubt !== undefined) {
    return { text: `${host} is not trusted: ${doubt.text(host)}`, isUnreachable: false }
  }
  if (why.includes('server gave HTTP response to HTTPS client')) {
    const text = `${host} does not encrypt: if that is meant, list it as "insecure-registries" in /etc/docker/daemon.json`
    return { text, isUnreachable: false }
  }
  return { text: why, isUnreachable: false }
}

/** What was asked for, of which registry, with which login, and what makes a better one. */
interface Asked {
  readonly name: string
  readonly domain: string
  readonly login: RegistryLogin | undefined
  readonly logIn: string
  readonly owner: LoginOwner
}

/** Whose login a registry was sent. That of a service or of a client goes before the cluster's. */
type LoginOwner = 'cluster' | 'service' | 'client'

/** What registries and engines say of an image, and what that means. The first that fits. */
const refusals: readonly {
  readonly said: RegExp
  readonly text: (asked: Asked, ...parts: readonly (string | undefined)[]) => string
}[] = [
  {
    said: /manifest unknown|manifest for \S+ not found|failed to resolve reference \S+ \S+: not found/i,
    text: ({ name, domain }) => `No such image: ${name}: ${domain} has none of this name`,
  },
  {
    said: /does not take the login|no basic auth credentials|\bunauthorized\b/i,
    text: ({ domain, login, ...asked }) =>
      login === undefined
        ? wantsLogin({ domain, login, ...asked })
        : `${domain} refuses the login${login.user && ` of ${login.user}`}: ${renewal({ domain, login, ...asked })}`,
  },
  {
    // With a login it knows who asks, and gives nothing: whether there is such an image it does not say.
    said: /pull access denied|access to the resource is denied/i,
    text: (asked) =>
      asked.login === undefined
        ? wantsLogin(asked)
        : `${asked.domain} has no ${asked.name} that ${asked.login.user || 'its login'} may pull: check the name, and who may read it`,
  },
  {
    said: /^toomanyrequests|429 Too Many Requests$/i,
    text: ({ domain, login, logIn }) =>
      `${domain} has had too many pulls for now: try again later${login === undefined ? `, or log in for more: ${logIn}` : ''}`,
  },
  {
    // Only the agent itself says which there are.
    said: /no matching manifest for (\S+) in the manifest list entries(?:: there is (.*))?/,
    text: ({ name }, machine, others) =>
      `${name} is not for this kind of machine, ${machine}${others === undefined ? '' : ` (but for ${others})`}: push it for that too`,
  },
  {
    said: /unexpected (?:HTTP status|status from \w+ request to \S+): (.*)$/,
    text: ({ domain }, status) => `${domain} answers ${status}: try again later, or see its log`,
  },
  {
    said: /no space left on device/,
    text: ({ name }) =>
      `no room for ${name} on the disk of its node: make some, with agent image prune --all there`,
  },
]

function wantsLogin({ name, domain, logIn }: Asked): string {
  return `${domain} wants a login for ${name}, or has no such image: check the name, or ${logIn}`
}

function renewal({ domain, logIn, owner }: Asked): string {
  if (owner === 'cluster') return `log in again with ${logIn}`
  const again = `log in again with docker login${domain === 'docker.io' ? '' : ` ${domain}`}`
  return owner === 'client' ? again : `${again}, then update the service --with-registry-auth`
}

/**
 * True for what an engine says without naming who refuses, or what helps. `image pull` leaves its other words as they
 * are, for scripts know them. Only the text tells: a pull that has begun fails in a line of its progress, with no status.
 */
export function lacksRemedy(failure: string): boolean {
  return /^(unauthorized|toomanyrequests)|no basic auth credentials$|no space left on device/.test(
    failure,
  )
}

/** Why nobody has given an image; `login`: what its registry was sent. */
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
  for (const { said, text } of refusals) {
    const [whole, ...parts] = said.exec(failure) ?? []
    if (whole !== undefined) return text({ name, domain, login, logIn, owner }, ...parts)
  }
  const { text } = explainEngine(failure)
  if (domain !== 'localhost' || !/^localhost\S* refuses connections/.test(text)) return text
  return `No such image: ${name}: no registry runs on localhost; check the name, or agent image push ${name}`
}
