// Warns about the settings that keep a service with node scope from working on its nodes, or from
// starting there after a reboot without a manager.

import { equal } from '../base/equal.ts'
import { unreachableChallengeAdvice } from '../control/domains/certificate-source.ts'
import { nodeName } from '../object/node.ts'
import { hasNodeScope } from '../object/node-scope.ts'
import { offlineLabel, offlineSecretsLabel } from '../object/secret.ts'
import { isJob, type Service, type ServiceSpec } from '../object/service.ts'
import { hasRouteTo, mayHold, parseFloatingIp } from '../spec/floating-address.ts'
import { isInScope, scopeOf } from '../spec/serving-nodes.ts'
import { authServiceOf } from '../store/auth-services.ts'
import { currentSecret, hostsOf, routesOfService } from '../store/hosts.ts'
import type { View } from '../store/view.ts'

const checks = [ofChallenges, ofSecrets, ofAutolock, ofRestart, ofAuthentication, ofFloating]

/** Returns nothing until `view` contains the spec, because the checks need its routes. */
export function scopeWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const service = hasNodeScope(spec.labels) ? view.named('service', spec.name) : undefined
  if (service === undefined || !equal(service.spec, spec)) return []
  return [...new Set(checks.flatMap((check) => check(view, service)))]
}

function ofChallenges(view: View, service: Service): readonly string[] {
  return routesOfService(view, service).flatMap(
    ({ name }) => unreachableChallengeAdvice(view, name) ?? [],
  )
}

function ofSecrets(view: View, service: Service): readonly string[] {
  const routes = routesOfService(view, service)
  const modes = routes.flatMap(({ name }) => hostsOf(view).get(name)?.https ?? [])
  const ofRoutes = [
    ...modes.flatMap((https) => (https.type === 'secret' ? https.name : [])),
    ...routes.flatMap(({ authSecret }) => authSecret ?? []),
  ]
  const { secrets: mounted = [] } = service.spec.task.container
  const secrets = [
    ...mounted.flatMap(({ secretId }) => view.get('secret', secretId) ?? []),
    ...ofRoutes.flatMap((name) => currentSecret(view, name) ?? []),
  ]
  if (view.cluster()?.spec.labels[offlineSecretsLabel] === 'false') {
    if (secrets.length === 0 && modes.every(({ type }) => type === 'off')) return []
    return [
      `${needsManager(service)}, because nodes may not store secrets and HTTPS keys. To allow that, run "agent swarm update --offline-secrets=true".`,
    ]
  }
  return secrets
    .filter(({ spec }) => spec.labels[offlineLabel] === 'false')
    .map(
      ({ spec }) =>
        `${needsManager(service)}, because secret ${spec.name} has the label ${offlineLabel}=false. To let nodes store the secret, remove that label.`,
    )
}

function needsManager({ spec }: Service): string {
  return `After a reboot, service ${spec.name} is unavailable until its node reaches a manager`
}

function ofAutolock(view: View, { spec }: Service): readonly string[] {
  if (view.cluster()?.spec.encryption.autoLockManagers !== true) return []
  const manager = view
    .all('node')
    .find((node) => node.spec.role === 'manager' && isInScope(scopeOf(spec), node))
  if (manager === undefined) return []
  return [
    `After a reboot of a manager such as ${nodeName(manager)}, service ${spec.name} may wait there for "agent unlock", because autolock is on. Workers are not affected. To run the service only on workers, add the constraint node.role==worker.`,
  ]
}

function ofRestart(_view: View, { spec }: Service): readonly string[] {
  if (isJob(spec.mode) || spec.task.restart?.condition !== 'none') return []
  return [
    `Service ${spec.name} does not start after a reboot, because its restart condition is none. Use on-failure or any.`,
  ]
}

function ofAuthentication(view: View, service: Service): readonly string[] {
  return routesOfService(view, service).flatMap((route) => {
    const auth = authServiceOf(view, { route, service })?.service?.spec
    if (auth === undefined || hasNodeScope(auth.labels)) return []
    return `Service ${service.spec.name} may reject requests while its node is offline, because its authentication service ${auth.name} can be on another node. Run ${auth.name} on the same nodes with skep.ingress.scope=node.`
  })
}

function ofFloating(view: View, service: Service): readonly string[] {
  const { spec, endpoint } = service
  if (endpoint.ports.length + routesOfService(view, service).length === 0) return []
  return (view.cluster()?.floatingAddresses ?? []).flatMap((floating) => {
    const ip = parseFloatingIp(floating.address)
    const holders = view
      .all('node')
      .filter((node) => mayHold(node, floating) && hasRouteTo(node, ip))
    const [outside, ...others] = holders.filter((node) => !isInScope(scopeOf(spec), node))
    if (outside === undefined || others.length + 1 === holders.length) return []
    return `Service ${spec.name} is unreachable at the floating address ${floating.address} while ${nodeName(outside)} holds that address. Give the address the constraints of the service.`
  })
}
