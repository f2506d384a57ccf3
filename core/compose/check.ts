// Finds everything in a stack that a manager would reject, before any object is created. A
// deployment that stopped halfway would leave a confusing mix of old and new objects. The caller
// performs the checks that depend on the cluster, such as whether a name is already taken or a
// referenced object is missing.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { memoized } from '../base/maps.ts'
import { isNodeSecretName, nodeSecretLabel } from '../object/node-secrets.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { secretName } from '../object/stack-names.ts'
import { hostPathsLabel, pinLabel } from '../object/volume/volume.ts'
import { imageFault, parseImage } from '../spec/image.ts'
import { liftLabels } from '../spec/lifted-labels.ts'
import { parseNetworkSpec } from '../spec/network-json.ts'
import { serviceLabelFault } from '../spec/own-labels.ts'
import type { Problem } from '../spec/problem.ts'
import { parseConfigSpec, parseSecretSpec } from '../spec/secret-json.ts'
import { parseServiceSpec } from '../spec/service-json.ts'
import { checkSupported } from '../spec/supported.ts'
import { validateConfig, validateNetwork, validateSecret } from '../spec/validate.ts'
import { findProblems } from '../spec/validate-service.ts'
import { checkTemplating } from '../template/expand.ts'
import type { ComposeFile } from './compose-file.ts'
import { findEachNodeProblems } from './each-node-checks.ts'
import { findUnsupportedOptions } from './ignored.ts'
import { type DocumentPath, type Finding, formatPlace, placeOf } from './place.ts'
import { storageLabelsOf } from './service/bind-uses.ts'
import { stackFiles, stackNetworks, stackService } from './stack.ts'
import type { Json } from './stack-json.ts'

interface Stack {
  readonly stack: string
  readonly file: ComposeFile
  /**
   * Returns the contents of a file in base64. For a secret or config, `key` has a form such as
   * "secrets.key". For any other file, `key` is the file's path.
   */
  readonly data: (key: string) => string
}

type Findings = Generator<Finding, void, undefined>

/** Yields every problem of the stack, with its path in the Compose file. */
export function* findStackProblems(stack: Stack): Findings {
  const { file, data } = stack
  yield* findUnsupportedOptions(file)
  const ofEachNode = [...findEachNodeProblems(file)]
  // The checks below would repeat these problems for each service, with less suitable remedies.
  if (ofEachNode.length > 0) return yield* ofEachNode
  for (const key of Object.keys(file.services)) yield* checkService(key, stack)
  for (const { key, body } of stackNetworks(stack.stack, file).own) {
    yield* checkObject(['networks', key], () => validateNetwork(parseNetworkSpec(body)))
  }
  const secrets = stackFiles(stack.stack, file.secrets, (name) => data(`secrets.${name}`))
  for (const { key, body } of secrets) {
    yield* checkObject(['secrets', key], () => checkContent(parseSecretSpec(body), validateSecret))
  }
  yield* checkSiteSecrets(stack)
  const configs = stackFiles(stack.stack, file.configs, (name) => data(`configs.${name}`))
  for (const { key, body } of configs) {
    yield* checkObject(['configs', key], () => checkContent(parseConfigSpec(body), validateConfig))
  }
}

/** A box finds the secret of its site by the name STACK_KEY, so that secret can have no other name. */
function* checkSiteSecrets({ stack, file }: Stack): Findings {
  const users = Object.keys(file.services).flatMap((key) => storageLabelsOf(file, key))
  const ofSites = users.filter((labels) => labels[nodeSecretLabel])
  for (const [key, secret] of Object.entries(file.secrets ?? {})) {
    if (!ofSites.some((labels) => isNodeSecretName(labels, key))) continue
    if (!secret.external && secretName(stack, key, secret) === `${stack}_${key}`) continue
    const message = `${nodeSecretLabel} finds this secret only under the name ${stack}_${key}, which may have ${limits.secretNameCharactersMax} letters, digits, dots, hyphens and underscores: remove "name" and "external", or choose another key`
    yield { place: ['secrets', key], message }
  }
}

function checkContent<T extends SecretSpec | ConfigSpec>(
  spec: T,
  validate: (spec: T) => void,
): void {
  validate(spec)
  checkTemplating(spec)
}

function* checkObject(place: DocumentPath, check: () => void): Findings {
  try {
    check()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    const own = placeOf(error)
    const field = fieldOf(String(error.detail['path'] ?? ''))
    // Only a service has its labels under `deploy`.
    const isDeploy = field[0] === 'deploy' && place[0] !== 'services'
    const there = own ?? [...place, ...field.slice(isDeploy ? 1 : 0)]
    // If the message starts with a command-line flag, remove the flag. The user is shown the
    // location in the Compose file instead of the flag.
    const text = error.message.replace(/^--[^:]+: /, '')
    yield { place: there, message: own === undefined ? `${formatPlace(there)}: ${text}` : text }
  }
}

const placeholders = memoized(
  (objects: object) => new Map(Object.keys(objects).map((name) => [name, { name, id: name }])),
)

/** Returns a service's spec with placeholders for the IDs of objects that may not exist yet. */
export function trialService(key: string, { stack, file, data }: Stack): Json {
  return stackService(key, {
    stack,
    file,
    secrets: placeholders(file.secrets ?? {}),
    configs: placeholders(file.configs ?? {}),
    image: file.services[key]?.image ?? '',
    seccompProfile: data,
  })
}

/** Adds the labels that the plan for the bind mounts and the leader will add. */
function withLaterLabels(spec: ServiceSpec, { rules }: ComposeFile): ServiceSpec {
  const isUnplanned = rules === 'compose' && spec.labels[hostPathsLabel] === undefined
  const labels = isUnplanned ? { [pinLabel]: 'true', ...spec.labels } : spec.labels
  return liftLabels({ ...spec, labels }, serviceLabelFault).spec
}

export function* checkService(key: string, { stack, file, data }: Stack): Findings {
  const place = ['services', key]
  const image = file.services[key]?.image ?? ''
  if (parseImage(image) === undefined) {
    const why = image === '' ? 'no image specified' : imageFault(image)
    const message = `invalid image reference for service ${key}: ${why}`
    yield { place: [...place, 'image'], message }
  }
  let problems: readonly Problem[] = []
  yield* checkObject(place, () => {
    const spec = parseServiceSpec(trialService(key, { stack, file, data }))
    problems = [...findProblems(withLaterLabels(spec, file))]
    checkSupported(spec)
  })
  for (const { path, message } of problems) {
    if (path.endsWith('.Image')) continue
    const there = [...place, ...fieldOf(path)]
    const constraint = there.at(-2) === 'constraints' ? Number(there.at(-1)) : -1
    const said = file.services[key]?.deploy?.placement?.constraints?.[constraint]
    const shown = said === undefined || message.includes(said) ? '' : ` ${JSON.stringify(said)}`
    yield { place: there, message: `${formatPlace(there)}${shown}: ${message}` }
  }
}

/**
 * Maps API field paths to Compose file paths. List indices are kept only for lists that are sent in
 * their original order.
 */
const fields: Readonly<Record<string, DocumentPath>> = {
  'Spec.TaskTemplate.ContainerSpec.Mounts': ['volumes'],
  'Spec.TaskTemplate.ContainerSpec.Secrets': ['secrets'],
  'Spec.TaskTemplate.ContainerSpec.Configs': ['configs'],
  'Spec.TaskTemplate.ContainerSpec.Healthcheck': ['healthcheck'],
  'Spec.TaskTemplate.ContainerSpec.Privileges': ['credential_spec'],
  'Spec.TaskTemplate.ContainerSpec.Labels': ['labels'],
  'Spec.TaskTemplate.ContainerSpec.Isolation': ['isolation'],
  'Spec.TaskTemplate.Resources.Limits': ['deploy', 'resources', 'limits'],
  'Spec.TaskTemplate.Resources.Reservations': ['deploy', 'resources', 'reservations'],
  'Spec.TaskTemplate.RestartPolicy': ['deploy', 'restart_policy'],
  'Spec.TaskTemplate.Placement.Constraints': ['deploy', 'placement', 'constraints'],
  'Spec.Mode': ['deploy', 'replicas'],
  'Spec.UpdateConfig': ['deploy', 'update_config'],
  'Spec.RollbackConfig': ['deploy', 'rollback_config'],
  'Spec.EndpointSpec.Ports': ['ports'],
  'Spec.Labels': ['deploy', 'labels'],
}

function fieldOf(path: string): DocumentPath {
  const [start, field] = Object.entries(fields).find(([each]) => path.startsWith(each)) ?? []
  if (start === undefined || field === undefined) return []
  const index = /^\[(\d+)\]/.exec(path.slice(start.length))?.[1]
  const isInOrder = ['volumes', 'constraints'].includes(String(field.at(-1)))
  return index !== undefined && isInOrder ? [...field, Number(index)] : field
}
