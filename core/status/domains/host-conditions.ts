// Finds certificates that are expiring or cannot be obtained, and host names whose requests do not
// reach a task. The messages are those of `host ls`, which already include their remedies.

import { defined } from '../../base/defined.ts'
import { formatDay } from '../../base/time.ts'
import { unreachableChallengeAdvice } from '../../control/domains/certificate-source.ts'
import {
  type CertificateStatus,
  certificateStatus,
} from '../../control/domains/certificate-status.ts'
import { routeName } from '../../object/domains/host-labels.ts'
import type { Service } from '../../object/service.ts'
import { isUp, listeningSettleMs } from '../../object/task.ts'
import { foreignTroubles } from '../../store/foreign-hosts.ts'
import { routePorts } from '../../store/host-ports.ts'
import { type Host, hostsOf, routesOfService } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import { checkEach, describeService } from '../check.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { findAuthConditions } from './auth-conditions.ts'
import { findMiddlewareConditions } from './middleware-conditions.ts'
import { findNodeDomainConditions } from './node-domain-conditions.ts'
import { expiryWarnMs, findOfflineCertificates } from './offline-certificates.ts'
import { findWebUiConditions } from './web-ui-conditions.ts'

export function findHostConditions(
  view: View,
  circumstances: StatusContext,
): readonly FoundCondition[] {
  // A worker cannot check the host names. It knows them from the labels of its tasks, but it has no
  // certificate objects.
  if (circumstances.alone !== undefined) return []
  const context = circumstances
  return [
    ...checkEach([...hostsOf(view).values()], { context, describe: ({ name }) => name }, (host) =>
      ofCertificate(view, host, context),
    ),
    ...checkEach(view.servicesWithHosts(), { context, describe: describeService }, (service) => [
      ...ofRoutes(view, service, context),
      ...findAuthConditions(view, service),
    ]),
    ...findOfflineCertificates(view, context.nowMs),
    ...findMiddlewareConditions(view),
    ...findWebUiConditions(view),
    ...findNodeDomainConditions(view),
  ]
}

function ofCertificate(
  view: View,
  { name, routes }: Host,
  { nowMs }: StatusContext,
): readonly FoundCondition[] {
  const status = certificateStatus(view, name, nowMs)
  if (status.wildcard !== undefined) return []
  const certificate = view.get('certificate', name)
  const own = status.source === 'secret' ? certificate?.supplied : certificate?.issued
  const endMs = status.source === 'root' ? undefined : own?.endMs
  const isEnding = endMs !== undefined && endMs - nowMs <= expiryWarnMs
  const sentence = status.trouble ?? (isEnding ? endingText(status, endMs) : undefined)
  if (sentence === undefined) return []
  const sinceMs = isEnding
    ? Math.max(endMs - expiryWarnMs, certificate?.trouble?.sinceMs ?? 0)
    : certificate?.trouble?.sinceMs
  const kind = isEnding ? 'certificate' : 'host'
  const isWithout = status.source !== 'root' && (endMs ?? 0) <= nowMs
  const serviceId = view.get('service', routes.at(-1)?.service.id ?? '')?.id
  return [
    {
      id: `${kind}:${name}`,
      kind,
      subject: name,
      message: about(name, sentence),
      title: `${name} ${isWithout ? 'has no valid certificate' : isEnding ? 'has a certificate that expires soon' : 'cannot obtain a new certificate'}`,
      sinceMs: sinceMs ?? certificate?.updatedAtMs ?? nowMs,
      isUrgent: isWithout,
      follows: [],
      ...defined({ serviceId, help: unreachableChallengeAdvice(view, name) }),
    },
  ]
}

/**
 * Returns the expiry warning for a certificate that is stored in a secret. An ACME certificate
 * needs no such warning, because it is renewed automatically and a failed renewal is reported
 * separately. Some ACME certificates are also valid for only six days, so they would always cause a
 * warning.
 */
function endingText({ source }: CertificateStatus, endMs: number): string | undefined {
  if (source !== 'secret') return undefined
  return `its certificate expires on ${formatDay(endMs)}. Store a new certificate in a secret, and set the label skep.host.https to that secret`
}

/**
 * Returns one problem for each distinct routing error. The host names of a service usually share a
 * container port, so the same error would otherwise be reported once for each host name.
 */
function ofRoutes(
  view: View,
  service: Service,
  { nowMs }: StatusContext,
): readonly FoundCondition[] {
  const common = { kind: 'host', serviceId: service.id, follows: [] } as const
  const startedMs = view
    .tasksOfService(service.id)
    .filter(isUp)
    .reduce((first, { status }) => Math.min(first, status.runningSinceMs ?? status.atMs), nowMs)
  const unreached = new Map<string, FoundCondition>()
  for (const route of routesOfService(view, service)) {
    const { trouble, mayPass, ports } = routePorts(view, { route, service })
    if (trouble === undefined || unreached.has(trouble)) continue
    const sinceMs = startedMs + (mayPass === true ? listeningSettleMs : 0)
    if (sinceMs > nowMs) continue
    const subject = routeName(route)
    unreached.set(trouble, {
      ...common,
      id: `route:${subject}`,
      subject,
      message: about(subject, trouble),
      sinceMs,
      title: `${subject} does not reach ${service.spec.name}`,
      isUrgent: ports.length === 0,
    })
  }
  const subject = service.spec.name
  const unserved = foreignTroubles(view, service).map((sentence, at) => ({
    ...common,
    id: `router:${service.id}:${at}`,
    subject,
    message: about(subject, sentence),
    title: `${subject} has a route that is not served`,
    isUrgent: false,
    sinceMs: service.updatedAtMs,
  }))
  return [...unreached.values(), ...unserved]
}

function about(subject: string, sentence: string): string {
  return sentence.startsWith(`${subject} `) ? sentence : `${subject}: ${sentence}`
}
