// Moves Skep's labels for domains, ports, updates and schedules from `labels` to `deploy.labels`. The client
// does this, so the labels need the same grants in both places, and no stored label can become a privilege.

import { formatRoute, hostRoutesOf } from '../../object/domains/host-labels.ts'
import { isServiceSetting, movedFamilyOf } from '../../object/label-families.ts'
import type { Labels } from '../../object/meta.ts'
import { isMeantForSkep, labelAdvice, meantLabel } from '../../spec/label-advice.ts'
import { labelTable } from '../../spec/label-table.ts'
import { checkService } from '../check.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { findEachNodeProblems } from '../each-node-checks.ts'
import { type Finding, formatPlace } from '../place.ts'
import { modeName } from '../stack.ts'
import { isSelected, wholeFile } from '../whole-file.ts'

export interface MovedLabels {
  readonly file: ComposeFile
  /** The labels that were moved, by the keys of their services. */
  readonly moved: ReadonlyMap<string, Labels>
  readonly warnings: readonly Finding[]
  readonly problems: readonly Finding[]
}

/**
 * Releases accept any value under `labels`, so an invalid label causes only a warning. Its whole family then
 * stays where it is, because a domain must not be served without its mistyped password label. If the deployed
 * service uses that family, the mistake is a problem, because it would remove a domain or start a job.
 */
export function withMovedLabels(
  selection: ComposeFile,
  {
    stack,
    deployedLabelsOf,
  }: { readonly stack: string; readonly deployedLabelsOf: (key: string) => Labels },
): MovedLabels {
  const file = wholeFile(selection)
  const services = { ...file.services }
  const moved = new Map<string, Labels>()
  const [warnings, problems]: [Finding[], Finding[]] = [[], []]
  const routes = new Set(Object.values(services).flatMap(({ deploy }) => routesIn(deploy?.labels)))
  for (const [key, written] of Object.entries(file.services)) {
    const own = written.deploy?.labels ?? {}
    if (isSelected(selection, key))
      problems.push(...mistypedProtections(key, written, deployedLabelsOf(key)))
    // A label under `deploy.labels` takes precedence, and the cluster warns about the other value.
    const free = Object.entries(written.labels ?? {}).filter(
      ([label, value]) => value !== '' && (own[label] ?? value) === value,
    )
    for (const [family, entries] of Map.groupBy(free, ([label]) => meantFamilyOf(label))) {
      if (family === undefined) continue
      const [service = written, labels] = [services[key], Object.fromEntries(entries)]
      const next = withLabelsMoved(service, labels)
      const taken = routesIn(next.deploy?.labels).find(
        (route) => routes.has(route) && !routesIn(service.deploy?.labels).includes(route),
      )
      const fault =
        misspellingIn(labels) ??
        newProblemOf({ stack, file, key }, service, next) ??
        (taken && `another service of the file has the host ${taken}`)
      if (fault === undefined) {
        services[key] = next
        moved.set(key, { ...moved.get(key), ...labels })
        for (const route of routesIn(next.deploy?.labels)) routes.add(route)
      } else if (isSelected(selection, key)) {
        const isOfFamily = (label: string): boolean => movedFamilyOf(label) === family
        const isUsed =
          Object.keys(deployedLabelsOf(key)).some(isOfFamily) && !Object.keys(own).some(isOfFamily)
        const text = isUsed
          ? fault
          : `Skep ignores ${Object.keys(labels).join(', ')} until you correct this: ${fault}`
        const place = ['services', key, 'labels']
        const finding = {
          place,
          message: `${formatPlace(place)}: ${text.replace(/\/\/[^/\s]*@/g, '//***@')}`,
        }
        if (isUsed) problems.push(finding)
        else warnings.push(finding)
      }
    }
  }
  const replaced = (some: ComposeFile['services']): ComposeFile['services'] =>
    Object.fromEntries(Object.entries(some).map(([key, each]) => [key, services[key] ?? each]))
  const { whole } = selection
  const rest = whole && { whole: { ...whole, services: replaced(whole.services) } }
  return {
    file: { ...selection, services: replaced(selection.services), ...rest },
    moved,
    warnings,
    problems,
  }
}

/** The leader lifts the labels for backups and copies, and would take a typing error for their removal. */
function mistypedProtections(
  key: string,
  { labels = {}, deploy }: ComposeService,
  active: Labels,
): readonly Finding[] {
  const place = ['services', key, 'labels']
  return Object.keys(labels).flatMap((label) => {
    if (!isMeantForSkep(label) || labelTable.has(label)) return []
    const meant = meantLabel(label, 'service') ?? ''
    const isLost = active[meant] && !labels[meant] && !deploy?.labels?.[meant]
    if (!isLost || movedFamilyOf(meant) || !isServiceSetting(meant)) return []
    return { place, message: `${formatPlace(place)}: label ${label}: did you mean ${meant}?` }
  })
}

function routesIn(labels: Labels = {}): readonly string[] {
  return hostRoutesOf(labels).map(formatRoute)
}

function meantFamilyOf(label: string): string | undefined {
  const isMisspelled = isMeantForSkep(label) && !labelTable.has(label)
  return (
    movedFamilyOf(label) ??
    (isMisspelled ? movedFamilyOf(meantLabel(label, 'service') ?? '') : undefined)
  )
}

function misspellingIn(labels: Labels): string | undefined {
  const label = Object.keys(labels).find((each) => !labelTable.has(each))
  return label && `label ${label}: ${labelAdvice(label, 'service') ?? 'Skep has no such label'}`
}

/** Tries the service in a file of its own, so that the work does not grow with the number of services. */
function newProblemOf(
  {
    stack,
    file,
    key,
  }: { readonly stack: string; readonly file: ComposeFile; readonly key: string },
  before: ComposeService,
  after: ComposeService,
): string | undefined {
  const mode = modeName(key, { file })
  const [known = [], found = []] = [before, after].map((service) => {
    const { depends_on: _order, links: _links, network_mode: _network, ...rest } = service
    const trial = { ...file, services: { [key]: { ...rest, deploy: { ...rest.deploy, mode } } } }
    const own = checkService(key, { stack, file: trial, data: () => btoa('{}') })
    return [...findEachNodeProblems(trial), ...own].map(({ message }) => message)
  })
  return found.find((each) => !known.includes(each))?.replace(/^\S+: /, '')
}

function withLabelsMoved(service: ComposeService, labels: Labels): ComposeService {
  const others = Object.entries(service.labels ?? {}).filter(
    ([label]) => !Object.hasOwn(labels, label),
  )
  return {
    ...service,
    labels: Object.fromEntries(others),
    deploy: { ...service.deploy, labels: { ...service.deploy?.labels, ...labels } },
  }
}

/** Points a finding about `deploy.labels` to `labels`, if the service has its moved labels there. */
export function atWrittenPlace(finding: Finding, moved: MovedLabels['moved']): Finding {
  const [services, key = '', ...rest] = finding.place
  if (rest.join('.') !== 'deploy.labels' || !moved.has(String(key))) return finding
  const place = [services ?? '', key, 'labels']
  return { place, message: finding.message.replace(formatPlace(finding.place), formatPlace(place)) }
}
