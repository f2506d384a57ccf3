// Chooses the rules of a new stack from its files, before variables are replaced. The choice
// therefore does not depend on the environment. The first of these signs decides:
//
//   1. A setting that is meant for a cluster, or a name such as docker-stack.yml    Swarm
//   2. The files were found, or the first has a name such as compose.yaml           Compose
//   3. Version 3.x together with `deploy.replicas` or `deploy.restart_policy`       Swarm
//   4. A setting that Compose honours, and that `docker stack` ignores or rejects   Compose
//   5. One of the settings of sign 3, or "stack" anywhere in a file's name          Swarm
//   6. No version 3.x, a bind mount with a relative path, or Compose's flag -f      Compose
//   7. Anything else                                                                Swarm
//
// Sign 1 comes first because stack files often keep keys such as `restart` from their past as
// Compose files. It yields if signs 2 and 4 are both present, unless the setting is a template.
// The key x-skep-each-node precedes all signs, because only Compose's rules send a project's files.
//
// A file therefore gets the same rules whether it was found or named with --compose-file. Version 3.x
// is the exception: `docker stack deploy -c docker-compose.yml` is how most Swarm stacks are deployed,
// so the name of such a file does not affect the choice.

import { eachNodeKey } from '../object/node-scope.ts'
import { formatPlace } from './place.ts'
import { isMapping } from './reader.ts'
import type { StackRules } from './rules.ts'

/** The rules of a stack, and a clause that says why they apply. */
export interface RulesChoice {
  readonly rules: StackRules
  readonly reason: string
  /** True if the files would have Compose's rules without their settings for a cluster. */
  readonly isDoubtful?: true
}

/** A YAML document that has not been validated. */
interface Document {
  readonly path: string
  readonly data: unknown
}

/**
 * A path in which * matches any key or list index. The optional test is applied to the value at that
 * path, and `what` describes a value that passes the test.
 */
type Sign = readonly [path: string, test?: (value: unknown) => boolean, what?: string]

const matches = (pattern: RegExp) => (value: unknown) =>
  typeof value === 'string' && pattern.test(value)
const isOn = (value: unknown): boolean => value !== false
const isTemplate = matches(/\{\{[^{}]*\.(?:Node|Service|Task)\./)
const isRelative = matches(/^\.\.?(?:[/:]|$)/)

function isBuildOnly(service: unknown): boolean {
  return isMapping(service) && 'build' in service && !('image' in service)
}

/** Asking for copies or backups does not show that a file was written for Swarm. */
function hasOnlyStorageLabels(labels: unknown): boolean {
  const names = isMapping(labels) ? Object.keys(labels) : Array.isArray(labels) ? labels : []
  return names.length > 0 && names.every(matches(/^skep\.(backup|volume)\./))
}

function serviceKeys(...keys: readonly string[]): readonly Sign[] {
  return keys.map((key) => [`services.*.${key}`])
}

/** Compose's rules treat a template as text, so a file with a template needs Swarm's rules. */
const templateSigns = [
  ...['services.*.hostname', 'services.*.environment.*', 'services.*.volumes.*'],
  ...['services.*.volumes.*.*', 'volumes.*.name', 'volumes.*.*.*'],
].map((path): Sign => [path, isTemplate, 'a Swarm template'])

const clusterSigns: readonly Sign[] = [
  ...serviceKeys('deploy.placement', 'deploy.update_config'),
  ['services.*.deploy.mode', (mode) => mode !== 'replicated'],
  ...serviceKeys('deploy.rollback_config', 'deploy.endpoint_mode'),
  ['services.*.deploy.labels', (labels) => !hasOnlyStorageLabels(labels)],
  ...serviceKeys('deploy.resources.reservations.generic_resources'),
  ['networks.*.driver', matches(/^overlay$/), 'overlay'],
  ['secrets.*.external', isOn],
  ['configs.*.external', isOn],
  ['secrets.*.template_driver'],
  ['configs.*.template_driver'],
]

const composeSigns: readonly Sign[] = [
  ...serviceKeys('container_name', 'restart', 'network_mode', 'links', 'external_links', 'expose'),
  ...serviceKeys('devices', 'device_cgroup_rules', 'gpus', 'runtime', 'privileged', 'pid', 'ipc'),
  ...serviceKeys('uts', 'cgroup', 'userns_mode', 'volumes_from', 'profiles', 'extends', 'develop'),
  ...serviceKeys('pull_policy', 'platform', 'scale', 'mem_limit', 'cpus', 'cpu_shares'),
  ...serviceKeys('depends_on.*.condition', 'env_file.*.path', 'networks.*.ipv4_address'),
  ...serviceKeys('deploy.resources.reservations.devices'),
  ['services.*', isBuildOnly, 'build without image'],
  ['networks.*.driver', matches(/^bridge$/), 'bridge'],
  ['name'],
  ['include'],
]

/** Compose honours these settings too, but few files that were written for Compose have them. */
const deploySigns: readonly Sign[] = serviceKeys('deploy.replicas', 'deploy.restart_policy')

/** A project's directory exists on only one machine, which does not suit a cluster. */
const projectSigns: readonly Sign[] = [['services.*.volumes.*', isRelative, 'a relative path']]

/** Names such as "media-stack.yml" do not match, because Compose's users also speak of stacks. */
const stackFileName = /(?:^|docker-|\.)stack(?![a-z])|(?<![a-z])swarm(?![a-z])/i

/** The names that Compose looks for. */
const projectFileName = /^(?:docker-)?compose\.ya?ml$/

interface Naming {
  readonly isDiscovered: boolean
  readonly hasFileFlag?: boolean
}

/** Chooses the rules for the files on the command line, or for those that were found without it. */
export function chooseRules(documents: readonly Document[], naming: Naming): RulesChoice {
  const choice = chooseBySigns(documents, naming, clusterSigns)
  // Releases have deployed such files under Swarm's rules, so the choice itself cannot change.
  const isDoubtful = choice.rules !== chooseBySigns(documents, naming, []).rules
  return isDoubtful ? { ...choice, isDoubtful } : choice
}

function chooseBySigns(
  documents: readonly Document[],
  { isDiscovered, hasFileFlag }: Naming,
  ofCluster: readonly Sign[],
): RulesChoice {
  const swarm = (reason: string): RulesChoice => ({ rules: 'swarm', reason })
  const compose = (reason: string): RulesChoice => ({ rules: 'compose', reason })
  const fleetSign = findSign(documents, [[eachNodeKey, isOn]])
  if (fleetSign !== undefined) return compose(fleetSign)
  const templateSign = findSign(documents, templateSigns)
  if (templateSign !== undefined) return swarm(templateSign)
  const composeSign = findSign(documents, composeSigns)
  const [first = ''] = documents.map(nameOf)
  const versioned = documents.find(({ data }) => /^3(\.|$)/.test(versionOf(data)))
  const isProject = isDiscovered || (versioned === undefined && projectFileName.test(first))
  if (isProject && composeSign !== undefined) return compose(composeSign)
  const clusterSign = findSign(documents, ofCluster) ?? findName(documents, stackFileName)
  if (clusterSign !== undefined) return swarm(clusterSign)
  if (isDiscovered) return compose(`${first} was found without --compose-file`)
  if (isProject) return compose(`${first} does not declare version 3`)
  const deploySign = findSign(documents, deploySigns)
  // Before the Compose Specification, Compose ignored `deploy`, so only stack files had both.
  if (deploySign !== undefined && versioned !== undefined) return swarm(deploySign)
  if (composeSign !== undefined) return compose(composeSign)
  const weakSign = deploySign ?? findName(documents, /(?<![a-z])stack(?![a-z])/i)
  if (weakSign !== undefined) return swarm(weakSign)
  if (versioned === undefined) return compose(`${first} does not declare version 3`)
  const projectSign = findSign(documents, projectSigns)
  if (projectSign !== undefined) return compose(projectSign)
  if (hasFileFlag) return compose(`${first} was named with Compose's flag -f`)
  return swarm(`${nameOf(versioned)} declares version ${versionOf(versioned.data)}`)
}

function nameOf({ path }: Document): string {
  return path.slice(path.lastIndexOf('/') + 1)
}

function versionOf(data: unknown): string {
  return isMapping(data) ? String(data['version'] ?? '') : ''
}

function findName(documents: readonly Document[], pattern: RegExp): string | undefined {
  const name = documents.map(nameOf).find((each) => pattern.test(each))
  return name === undefined ? undefined : `${name} is named like a stack file`
}

/** Returns a clause that names the first sign which occurs in the documents. */
function findSign(documents: readonly Document[], signs: readonly Sign[]): string | undefined {
  for (const [path, test = () => true, what] of signs) {
    for (const document of documents) {
      const place = findPlace(document.data, path.split('.'), test)
      if (place === undefined) continue
      const setting = what === undefined ? formatPlace(place) : `${what} in ${formatPlace(place)}`
      return `${nameOf(document)} sets ${setting}`
    }
  }
  return undefined
}

function findPlace(
  value: unknown,
  [step, ...rest]: readonly string[],
  test: (value: unknown) => boolean,
): readonly (string | number)[] | undefined {
  if (value === null || value === undefined) return undefined
  if (step === undefined) return test(value) ? [] : undefined
  const items = Array.isArray(value) ? value.entries() : isMapping(value) && Object.entries(value)
  for (const [key, item] of items || []) {
    const place = step === '*' || step === key ? findPlace(item, rest, test) : undefined
    if (place !== undefined) return [key, ...place]
  }
  return undefined
}
