// Completes a file that is only a part of a project, such as an override file. A problem that the
// completed file still has is a wrong value, whereas another file could solve the other problems.

import type { ComposeFile, ComposeService } from './compose-file.ts'
import { linkedServices } from './service/names.ts'

/**
 * Returns the file with a stand-in for each missing image, and for each service, network, volume,
 * secret and config that the file uses without defining it.
 */
export function withStandIns(file: ComposeFile): ComposeFile {
  const services = Object.values(file.services)
  const standIns = <T>(value: T, names: (service: ComposeService) => readonly string[]) =>
    Object.fromEntries(services.flatMap(names).map((name) => [name, value]))
  const sources = (items: readonly { readonly source?: string }[] = []): readonly string[] =>
    items.flatMap(({ source }) => source || [])
  const external = { external: true }
  const all: ComposeFile['services'] = { ...standIns({}, servicesUsedBy), ...file.services }
  return {
    ...file,
    services: Object.fromEntries(
      Object.entries(all).map(([key, each]) => [key, { ...each, image: each.image || 'image' }]),
    ),
    networks: { ...standIns({}, ({ networks = {} }) => Object.keys(networks)), ...file.networks },
    volumes: {
      ...standIns({}, ({ volumes }) => sources(volumes?.filter(({ type }) => type === 'volume'))),
      ...file.volumes,
    },
    secrets: { ...standIns(external, ({ secrets }) => sources(secrets)), ...file.secrets },
    configs: { ...standIns(external, ({ configs }) => sources(configs)), ...file.configs },
  }
}

function servicesUsedBy(service: ComposeService): readonly string[] {
  const { depends_on: dependencies = [], network_mode: mode = '' } = service
  return [
    ...(Array.isArray(dependencies) ? dependencies : Object.keys(dependencies)),
    ...linkedServices(service),
    ...(/^service:(.+)$/.exec(mode)?.slice(1) ?? []),
  ]
}
