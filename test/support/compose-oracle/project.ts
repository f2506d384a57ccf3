// Describes a small Compose project, the edits that a user makes to it, and the files that result.

export interface Project {
  readonly services: Readonly<Record<string, Service>>
  /** The variables in `.env`, with their values as written. */
  readonly variables: Entries
  /** The build that each moved tag names. Every other tag names `firstBuild`. */
  readonly builds: Readonly<Record<string, Build>>
}

export interface Build {
  readonly major: number
  readonly minor: number
}

type Entries = Readonly<Record<string, string>>

/** The entries of `volumes` map a path in the container to the mount's short syntax. */
export type Section = 'environment' | 'env_file' | 'labels' | 'deploy.labels' | 'volumes'
export type ScaleKey = 'scale' | 'deploy.replicas'

interface Service {
  readonly image: string
  readonly replicas: number
  readonly scaleKey: ScaleKey
  readonly sections: Readonly<Partial<Record<Section, Entries>>>
}

/** An undefined `value` removes the entry. */
export type Edit =
  | {
      readonly type: 'add-service'
      readonly service: string
      readonly image: string
      readonly scaleKey: ScaleKey
    }
  | { readonly type: 'remove-service'; readonly service: string }
  | { readonly type: 'image'; readonly service: string; readonly image: string }
  | { readonly type: 'scale'; readonly service: string; readonly replicas: number }
  | {
      readonly type: 'entry'
      readonly service: string
      readonly section: Section
      readonly key: string
      readonly value: string | undefined
    }
  | { readonly type: 'variable'; readonly key: string; readonly value: string | undefined }
  | { readonly type: 'move-tag'; readonly image: string; readonly part: keyof Build }
  /** An editor either overwrites the file, or renames a new file over it, as `sed -i` does. */
  | { readonly type: 'file'; readonly path: string; readonly how: 'overwrite' | 'replace' }

export interface ComposeFile {
  readonly services: Readonly<Record<string, ComposeService>>
  readonly volumes: Readonly<Record<string, object>>
}

export interface ComposeService {
  readonly image: string
  readonly scale?: number | undefined
  readonly pull_policy?: string
  readonly environment: Entries | undefined
  readonly env_file: string | undefined
  readonly labels: Entries | undefined
  readonly volumes: readonly string[] | undefined
  readonly deploy:
    | { readonly replicas: number | undefined; readonly labels: Entries | undefined }
    | undefined
}

export const emptyProject: Project = { services: {}, variables: {}, builds: {} }
export const firstBuild: Build = { major: 16, minor: 0 }

/** The only service that runs a database. Its `image` line never changes. */
export const database = {
  service: 'db',
  image: 'postgres:latest',
  path: '/var/lib/postgresql/data',
} as const

/** The directories at which services mount data. The images named `store` declare /state as a VOLUME. */
export const dataPaths = ['/data', '/cache', '/state'] as const
/** The project's files that services can mount, by their paths in a container. */
export const mountedFiles = { '/etc/app.conf': 'app.conf', '/conf/site.conf': 'conf/site.conf' }

/** An edit of a service that does not exist has no effect, so that a story can be shortened. */
export function applyEdit(project: Project, edit: Edit): Project {
  const withService = (name: string, service: Service | undefined): Project => ({
    ...project,
    services: withEntry(project.services, name, service),
  })
  const change = (name: string, changed: (service: Service) => Partial<Service>): Project => {
    const service = project.services[name]
    return service === undefined ? project : withService(name, { ...service, ...changed(service) })
  }
  switch (edit.type) {
    case 'add-service': {
      const { image, scaleKey } = edit
      return withService(edit.service, { image, scaleKey, replicas: 1, sections: {} })
    }
    case 'remove-service':
      return withService(edit.service, undefined)
    case 'image':
      return change(edit.service, () => ({ image: edit.image }))
    case 'scale':
      return change(edit.service, () => ({ replicas: edit.replicas }))
    case 'entry':
      return change(edit.service, ({ sections }) => {
        const entries = withEntry(sections[edit.section] ?? {}, edit.key, edit.value)
        return { sections: { ...sections, [edit.section]: unlessEmpty(entries) } }
      })
    case 'variable':
      return { ...project, variables: withEntry(project.variables, edit.key, edit.value) }
    case 'move-tag': {
      const build = project.builds[edit.image] ?? firstBuild
      const moved = { ...build, [edit.part]: build[edit.part] + 1 }
      return { ...project, builds: { ...project.builds, [edit.image]: moved } }
    }
    case 'file':
      return project
  }
}

export function describeEdit(edit: Edit): string {
  switch (edit.type) {
    case 'add-service':
      return `add the service ${edit.service} with the image ${edit.image} and ${edit.scaleKey}: 1`
    case 'remove-service':
      return `remove the service ${edit.service}`
    case 'image':
      return `give ${edit.service} the image ${edit.image}`
    case 'scale':
      return `scale ${edit.service} to ${edit.replicas}`
    case 'entry': {
      const place = `${edit.section} of ${edit.service}`
      if (edit.value === undefined) return `remove ${edit.key} from ${place}`
      return `put ${edit.section === 'volumes' ? '' : `${edit.key}=`}${edit.value} in ${place}`
    }
    case 'variable':
      return edit.value === undefined
        ? `remove ${edit.key} from .env`
        : `put ${edit.key}=${edit.value} in .env`
    case 'move-tag':
      return `push a new ${edit.part} version as ${edit.image}`
    case 'file':
      return `${edit.how} the file ${edit.path}`
  }
}

/** Returns the content of compose.yaml. `repository` is the prefix of all images. */
export function composeFileOf(project: Project, repository: string): ComposeFile {
  const services = mapValues(project.services, (service, name): ComposeService => {
    const { sections, replicas, scaleKey } = service
    const deploy = {
      replicas: scaleKey === 'deploy.replicas' ? replicas : undefined,
      labels: sections['deploy.labels'],
    }
    return {
      image: `${repository}/${service.image}`,
      scale: scaleKey === 'scale' ? replicas : undefined,
      environment: sections.environment,
      env_file: sections.env_file && `${name}.env`,
      labels: sections.labels,
      volumes: sections.volumes && Object.values(sections.volumes),
      deploy: deploy.replicas === undefined && deploy.labels === undefined ? undefined : deploy,
    }
  })
  const mounts = Object.values(services).flatMap(({ volumes = [] }) => volumes)
  const names = mounts.flatMap((mount) => /^[\w-]+(?=:)/.exec(mount) ?? [])
  return { services, volumes: Object.fromEntries(names.map((name) => [name, {}])) }
}

/** Returns the content of `.env` and of each service's `env_file`, by their names. */
export function envFilesOf({ services, variables }: Project): Entries {
  const textOf = (entries: Entries = {}): string =>
    Object.entries(entries)
      .map(([key, value]) => `${key}=${value}\n`)
      .join('')
  const files = Object.entries(services).map(([name, { sections }]) => [
    `${name}.env`,
    textOf(sections.env_file),
  ])
  return { '.env': textOf(variables), ...Object.fromEntries(files) }
}

export function mapValues<T, R>(
  record: Readonly<Record<string, T>>,
  map: (value: T, key: string) => R,
): Record<string, R> {
  return Object.fromEntries(Object.entries(record).map(([key, value]) => [key, map(value, key)]))
}

export function unlessEmpty(entries: Entries): Entries | undefined {
  return Object.keys(entries).length === 0 ? undefined : entries
}

function withEntry<T>(
  record: Readonly<Record<string, T>>,
  key: string,
  value: T | undefined,
): Record<string, T> {
  if (value !== undefined) return { ...record, [key]: value }
  return Object.fromEntries(Object.entries(record).filter(([other]) => other !== key))
}
