// Lists the credentials that the managers have sent to a node, and how to change each, for `node rm --force`.
// The list uses the dispatcher's own rules, so it names what the node would receive now.

import { shellWord } from '../base/shell-word.ts'
import { HostFeed } from '../dispatch/hosts.ts'
import { registryOf, withLogin } from '../dispatch/logins.ts'
import type { Site } from '../dispatch/sites.ts'
import { asToken } from '../object/access/credential.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import { withNodeSecretsInSpec } from '../object/node-secrets.ts'
import { versionLabel } from '../object/secret.ts'
import { isAssigned, type Task } from '../object/task.ts'
import { type BackupTarget, servedPathOf } from '../object/volume/backup-target.ts'
import { noOrders } from '../object/volume/storage-order.ts'
import { hasLogin } from '../spec/registry-login.ts'
import { changeAdvice, owningStack } from '../spec/service-advice.ts'
import { formatNames } from '../status/wording.ts'
import { allTargets, familyNameOf } from '../store/backup-targets.ts'
import { certificateOwnerOf } from '../store/certificates.ts'
import { hostsOf } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { OrderFeed } from './volume/order-feed.ts'

/** Returns an introduction and one sentence for each item, or nothing if the node has no credentials. */
export function describeHeldCredentials(view: View, node: Node): readonly string[] {
  const { groups, directories } = new OrderFeed(view).complete(node.id) ?? noOrders
  const tasks = view.tasksOfNode(node.id).filter(isAssigned)
  // The node of a copy downloads the images, but gets no secrets.
  const copied = groups.flatMap((order) => (order.type === 'copy' ? order.tasks : []))
  const backups = groups.flatMap((order) => (order.type === 'primary' ? order.backups : []))
  const isServer = (target: BackupTarget): boolean =>
    directories.some(({ path }) => path === servedPathOf(target))
  const targets = allTargets(view).filter(
    ({ name, target }) =>
      isServer(target) || backups.some(({ policy }) => policy.targetName === name),
  )
  const sites = new HostFeed(view).complete(node.id)?.sites ?? []
  const items = [
    ...tasks.flatMap((task) => describeSecrets(view, task)),
    ...describeVariables(tasks),
    ...targets.map(({ name, target }) =>
      target.location.node === undefined || node.spec.role === 'manager' || isServer(target)
        ? describeTarget(view, name)
        : `The password of the backup target ${familyNameOf(view, name)}, which is of no use without access to that target, and can stay. If the node has ever used or served that location without another node in SKEP_NODE, change the credentials of the server.`,
    ),
    ...[...tasks.map((task) => withLogin(view, task)), ...copied].flatMap(describeLogin),
    ...sites.flatMap(({ name, certificate }) => (certificate ? describeKey(view, name) : [])),
    ...sites.flatMap(describeRoutes),
    ...describeToken(view, node),
  ]
  if (items.length === 0) return []
  return [
    `If ${nodeName(node)} is lost or stolen, change the following credentials, which it has received. Also change those of any service that no longer runs there, of which the cluster has no record.`,
    ...new Set(items),
  ]
}

function describeSecrets(view: View, task: Task): readonly string[] {
  return (withNodeSecretsInSpec(task).spec.container.secrets ?? []).flatMap(
    ({ secretId, file }) => {
      const secret = view.get('secret', secretId)
      if (secret === undefined) return []
      const { name, labels } = secret.spec
      const stack = labels[namespaceLabel]
      if (stack !== undefined)
        return `The secret ${familyNameOf(view, name)}: change its value, and run "agent stack deploy ${shellWord(stack)}".`
      if (task.nodeSecrets?.some((each) => each.secretId === secretId))
        return `The secret ${name}: run "agent secret create --label ${versionLabel}=${familyNameOf(view, name)} NEW FILE".`
      const added = shellWord(`source=NEW,target=${file?.name ?? name}`)
      const advice = changeAdvice(task, {
        flags: `--secret-rm ${name} --secret-add ${added}`,
        edit: 'name the secret NEW',
      })
      return `The secret ${name}: run "agent secret create NEW FILE", then ${advice}.`
    },
  )
}

/** Skep does not know which variables hold passwords. */
function describeVariables(tasks: readonly Task[]): readonly string[] {
  const users = tasks.filter(({ spec }) => spec.container.env?.length)
  const names = [...new Set(users.map(({ serviceName }) => serviceName))].sort().join(', ')
  return names === '' ? [] : [`Any passwords in the environment variables of ${names}.`]
}

function describeTarget(view: View, name: string): string {
  return `The backup target ${familyNameOf(view, name)}: create a target with other credentials and another password, and name it in the label skep.backup.target. Keep the secret ${name} for "agent node replace --target".`
}

function describeLogin(task: Task): readonly string[] {
  const registry = registryOf(task)
  if (registry === undefined || !hasLogin(task.registryAuth)) return []
  const stack = owningStack(task)
  const update =
    stack === undefined
      ? `agent service update --with-registry-auth ${task.serviceName}`
      : `agent stack deploy --with-registry-auth ${shellWord(stack)}`
  const commands = task.hasClusterLogin
    ? `"agent login ${registry}"`
    : `"docker login ${registry}" and "${update}"`
  return [`The login for ${registry}: change it at the registry, and run ${commands}.`]
}

function describeKey(view: View, hostName: string): string {
  const name = certificateOwnerOf(view, hostName)?.name ?? hostName
  const https = hostsOf(view).get(name)?.https
  return https?.type === 'secret'
    ? `The private key of ${name}: have the certificate revoked, and replace the secret ${https.name}.`
    : `The private key of ${name}: run "agent host rekey ${shellWord(name)}".`
}

function describeRoutes({ name, routes }: Site<unknown>): readonly string[] {
  return routes.flatMap((route) => {
    const parts = [
      ...(route.basicAuth?.users.length ? ['password hashes'] : []),
      ...(route.requestHeaders?.some(({ value }) => value !== '') ? ['request headers'] : []),
    ]
    return parts.length === 0
      ? []
      : `The ${formatNames(parts)} of ${name}: change them in the settings of ${route.serviceName}.`
  })
}

function describeToken(view: View, { joinToken }: Node): readonly string[] {
  if (joinToken === undefined) return []
  const token = asToken(view.get('credential', joinToken.id))
  return token === undefined || token.ended !== undefined
    ? []
    : [`The join token ${joinToken.name}: run "agent token rm ${shellWord(joinToken.name)}".`]
}
