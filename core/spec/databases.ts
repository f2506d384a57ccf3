// Recognizes the services that run a well-known database, from the name of the image alone. This works
// before any node has pulled the image.

import { type ContainerSpec, isJob, type ServiceSpec } from '../object/service.ts'
import { cleanPath, enclosingMount, isDataMount, isWithin } from '../object/volume/task-storage.ts'
import { imageName, parseImage } from './image.ts'
import { databasePaths } from './image-volumes.ts'

interface Product {
  readonly title: string
  readonly images: RegExp
  /** The first group is the part of a tag that determines the format of the files. */
  readonly format: RegExp
  /** The variables in which an image states its version. */
  readonly variables: readonly string[]
  readonly servers: readonly string[]
  readonly directory: string
  /** The variable or flag that selects another directory. */
  readonly setting: string
  /** True if a newer version converts the files of an older one. */
  readonly isConverting: boolean
}

const postgres = {
  title: 'PostgreSQL',
  variables: ['PG_MAJOR', 'PG_VERSION'],
  servers: ['postgres'],
  directory: '/var/lib/postgresql',
  setting: 'PGDATA',
  isConverting: false,
}
const mysql = {
  format: /^(\d+(?:\.\d+)?)/,
  servers: ['mysqld', 'mariadbd'],
  directory: '/var/lib/mysql',
  setting: '--datadir',
  isConverting: true,
}

const products: readonly Product[] = [
  { ...postgres, images: /(^|\/)(postgres|postgis)$/, format: /^(\d+)(?:$|[.-]|beta|rc)/ },
  { ...postgres, images: /(^|\/)(pgvector|pgvecto-rs|timescaledb)$/, format: /\bpg(\d+)/ },
  { ...mysql, title: 'MySQL', variables: ['MYSQL_VERSION', 'MYSQL_MAJOR'], images: /(^|\/)mysql$/ },
  {
    ...mysql,
    title: 'MariaDB',
    variables: ['MARIADB_VERSION', 'MARIADB_MAJOR'],
    images: /(^|\/)mariadb$/,
  },
  {
    title: 'MongoDB',
    images: /(^|\/)mongo$/,
    format: /^(\d+(?:\.\d+)?)/,
    variables: ['MONGO_VERSION', 'MONGO_MAJOR'],
    servers: ['mongod'],
    directory: '/data/db',
    setting: '--dbpath',
    isConverting: true,
  },
]

export interface Database extends Product {
  /** The version of the files' format. A tag such as "latest" has none. */
  readonly version: string | undefined
  /** The volumes and host paths that are mounted at, above or below the data directory. */
  readonly sources: readonly string[]
  /** The directory in the container in which the server looks for its files. */
  readonly filesPath: string
}

/** Returns undefined for any other image, and for a client of the database, such as a dump. */
export function databaseOf(spec: ServiceSpec): Database | undefined {
  const { command = [], args = [] } = spec.task.container
  // The entrypoints of these images pass flags on to the server.
  const [program = '-'] = [...command, ...args]
  const database = databaseOfImage(spec)
  const isServer =
    program.startsWith('-') || database?.servers.includes(program.replace(/.*\//, ''))
  return isServer ? database : undefined
}

/**
 * Also recognizes a server that a script starts, except in a job, whose script may be a migration. The
 * service may still be a client, so only warnings and the guard of major versions, which
 * also requires a data volume, may depend on this.
 */
export function likelyDatabaseOf(spec: ServiceSpec): Database | undefined {
  return isJob(spec.mode) ? databaseOf(spec) : databaseOfImage(spec)
}

function databaseOfImage({ task: { container } }: ServiceSpec): Database | undefined {
  const image = parseImage(container.image)
  const product = image && products.find(({ images }) => images.test(imageName(image)))
  if (product === undefined) return undefined
  const { mounts = [] } = container
  const configured = configuredDirectory(container, product)
  const directory = cleanPath(configured ?? product.directory)
  const sources = mounts.filter(isDataMount).flatMap(({ source = '', target }) => {
    const path = cleanPath(target)
    return isWithin(directory, path) || path === `${directory}/data` ? source : []
  })
  const version = product.format.exec(image?.tag ?? '')?.[1]
  const isDefaultOfPostgres = configured === undefined && product.title === postgres.title
  const below = Number(version) >= 18 ? `${version}/docker` : 'data'
  const filesPath = isDefaultOfPostgres ? `${directory}/${below}` : directory
  return { ...product, version, sources, filesPath }
}

/** Returns the version of the files' format from the variables of the database's image. */
export function versionInImage(
  { variables, isConverting }: Database,
  env: readonly string[],
): string | undefined {
  // A Debian version may begin with an epoch, as in 1:11.4.2+maria~ubu2404.
  const pattern = isConverting ? /=(?:\d+:)?(\d+\.\d+)/ : /=(\d+)/
  return variables
    .map((name) => pattern.exec(env.find((each) => each.startsWith(`${name}=`)) ?? '')?.[1])
    .find((version) => version !== undefined)
}

/** A flag may be part of a script. Its value counts only if it is a literal absolute path. */
function configuredDirectory(container: ContainerSpec, { setting }: Product): string | undefined {
  const { env = [], command = [], args = [] } = container
  if (!setting.startsWith('-'))
    return (
      env.findLast((each) => each.startsWith(`${setting}=`))?.slice(setting.length + 1) || undefined
    )
  const flag = new RegExp(`(?<=^|\\s)${setting}[= ](/[\\w./-]*)(?=$|[\\s;])`, 'g')
  return [...[...command, ...args].join(' ').matchAll(flag)].at(-1)?.[1]
}

/** Returns the VOLUME path of a database server that has no mount for its data. */
export function unmountedDatabasePath(spec: ServiceSpec): string | undefined {
  // Other publishers, such as Bitnami, keep the data elsewhere.
  const isOfficial = /^(docker\.io\/)?(library\/)?[^/]+$/.test(spec.task.container.image)
  const database = isOfficial ? databaseOf(spec) : undefined
  return database?.sources.length === 0 ? imageVolumeOf(database) : undefined
}

/** Returns a database whose files are neither in a mount nor in the image's own volume. */
export function unsavedDatabaseOf(spec: ServiceSpec): Database | undefined {
  const database = isJob(spec.mode) ? undefined : databaseOfImage(spec)
  if (database === undefined || isWithin(database.filesPath, imageVolumeOf(database)))
    return undefined
  const mount = enclosingMount(spec.task.container.mounts ?? [], database.filesPath)
  return mount === undefined ? database : undefined
}

function imageVolumeOf({ title, version, directory }: Database): string {
  return title === postgres.title && Number(version) < 18 ? `${directory}/data` : directory
}

/** The standard TCP ports of databases. */
export const databasePorts: ReadonlyMap<number, string> = new Map([
  [1433, 'SQL Server'],
  [2379, 'etcd'],
  [3306, 'MySQL'],
  [5432, 'PostgreSQL'],
  [6379, 'Redis'],
  [11211, 'Memcached'],
  [27017, 'MongoDB'],
])

/** Matches the last part of an image's name, or the name of a server's program. */
const databaseNames =
  /(^|\/)(postgres(ql)?|postgis|pgvector|timescaledb|mysqld?|mariadbd?|mongo(db?)?|redis|valkey|etcd|influxdb?|clickhouse|couchdb|cassandra|elasticsearch)(-server)?$/

/**
 * Reports whether the service appears to keep a database's files in a named volume or a bind mount. This
 * guess is wider than `databaseOf`, so only warnings may depend on it.
 */
export function writesDatabase({ mode, task }: ServiceSpec): boolean {
  if (isJob(mode)) return false
  const { image, command = [], args = [], mounts = [] } = task.container
  const program = command[0] ?? args[0] ?? '-'
  // With another program, such as pg_dump, the image serves as a client.
  const isServer =
    databaseNames.test(parseImage(image)?.path ?? '') &&
    (program.startsWith('-') || databaseNames.test(program))
  return mounts.some(
    ({ source, target, readOnly }) =>
      source && !readOnly && (isServer || databasePaths.test(cleanPath(target))),
  )
}
