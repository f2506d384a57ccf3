// Implements profiles. A service that lists profiles is deployed only if one of them is enabled.
//
//   web: {}                     always deployed
//   shell: {profiles: [tools]}  deployed with --profile tools, COMPOSE_PROFILES=tools or --profile '*'

import type { ComposeFile } from './compose-file.ts'

export interface ProfiledFile {
  readonly file: ComposeFile
  /** Maps each skipped service to its profiles, none of which is enabled. */
  readonly leftOut: Readonly<Record<string, readonly string[]>>
}

/**
 * Removes the services whose profiles are not enabled, and removes the `profiles` key from the
 * remaining services. The services in `selected` always remain.
 */
export function applyProfiles(
  file: ComposeFile,
  asked: readonly string[],
  selected?: ReadonlySet<string>,
): ProfiledFile {
  const isAsked = (key: string, profiles: readonly string[]): boolean =>
    selected?.has(key) === true ||
    profiles.length === 0 ||
    asked.some((name) => name === '*' || profiles.includes(name))
  const all = Object.entries(file.services)
  const left = all.filter(([key, { profiles = [] }]) => !isAsked(key, profiles))
  const services = all
    .filter(([key, { profiles = [] }]) => isAsked(key, profiles))
    .map(([name, { profiles: _, ...service }]) => [name, service] as const)
  return {
    file: { ...file, services: Object.fromEntries(services) },
    leftOut: Object.fromEntries(left.map(([name, { profiles = [] }]) => [name, profiles])),
  }
}
