// Moves Skep's labels for domains, ports, updates and schedules from `labels` to `deploy.labels`. The client
// does this, so the labels need the same grants in both places, and no stored label can become a privilege.

import { movedFamilyOf } from '../../object/label-families.ts'
import type { Labels } from '../../object/meta.ts'
import { checkService } from '../check.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { type Finding, formatPlace } from '../place.ts'
import { wholeFile } from '../whole-file.ts'

export interface MovedLabels {
  readonly file: ComposeFile
  /** The labels that were moved, by the keys of their services. */
  readonly moved: ReadonlyMap<string, Labels>
  readonly warnings: readonly Finding[]
}

/**
 * Releases accept any value under `labels`, so an invalid label causes only a warning. Its whole family then
 * stays where it is, because a domain must not be served without its mistyped password label.
 */
export function withMovedLabels(selection: ComposeFile, stack: string): MovedLabels {
  const file = wholeFile(selection)
  const services = { ...file.services }
  const moved = new Map<string, Labels>()
  const warnings: Finding[] = []
  const problemsOf = (key: string, service: ComposeService): readonly string[] => {
    const trial = { ...file, services: { ...file.services, [key]: service } }
    return [...checkService(key, { stack, file: trial, data: () => btoa('{}') })].map(
      ({ message }) => message,
    )
  }
  for (const [key, written] of Object.entries(file.services)) {
    const own = written.deploy?.labels ?? {}
    // A label under `deploy.labels` takes precedence, and the cluster warns about the other value.
    const free = Object.entries(written.labels ?? {}).filter(
      ([label, value]) => value !== '' && (own[label] ?? value) === value,
    )
    let service = written
    for (const [family, entries] of Map.groupBy(free, ([label]) => movedFamilyOf(label))) {
      if (family === undefined) continue
      const labels = Object.fromEntries(entries)
      const next = withLabelsMoved(service, labels)
      const known = problemsOf(key, service)
      const problem = problemsOf(key, next).find((each) => !known.includes(each))
      const place = ['services', key, 'labels']
      if (problem === undefined) {
        service = next
        moved.set(key, { ...moved.get(key), ...labels })
      } else if (Object.hasOwn(selection.services, key)) {
        const text = `Skep ignores ${Object.keys(labels).join(', ')} until you correct this: ${problem.replace(/^\S+: /, '')}`
        warnings.push({ place, message: `${formatPlace(place)}: ${text}` })
      }
    }
    services[key] = service
  }
  const replaced = (some: ComposeFile['services']): ComposeFile['services'] =>
    Object.fromEntries(Object.entries(some).map(([key, each]) => [key, services[key] ?? each]))
  const { whole } = selection
  const rest = whole && { whole: { ...whole, services: replaced(whole.services) } }
  return {
    file: { ...selection, services: replaced(selection.services), ...rest },
    moved,
    warnings,
  }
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
