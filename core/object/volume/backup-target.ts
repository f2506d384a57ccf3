// Parses the secret that names a backup target. The secret contains the environment variables that
// restic reads, one on each line, so a user can open the same backups with restic:
//
//   RESTIC_REPOSITORY=s3:s3.example.com/bucket/site    or sftp:user@host:/path, or /path
//   RESTIC_PASSWORD=...
//
// Error messages never quote the secret, because a malformed line may contain a password.

import { defined } from '../../base/defined.ts'
import { CodedError } from '../../base/error.ts'
import { decodeText, encodeText } from '../../base/text.ts'

export interface BackupTarget {
  readonly location: (DirectoryLocation | SftpLocation | S3Location) & {
    /** The host name or ID of the node through which all others reach the target (SKEP_NODE). */
    readonly node?: string
  }
  readonly password: string
}

export interface DirectoryLocation {
  readonly type: 'directory'
  /** An absolute path without a trailing slash. */
  readonly path: string
}

export interface SftpLocation {
  readonly type: 'sftp'
  readonly user?: string
  readonly host: string
  readonly port?: string
  /** An absolute path, or a path relative to the user's home directory. */
  readonly path: string
}

export interface S3Location {
  readonly type: 's3'
  readonly origin: string
  readonly bucket: string
  /** The common prefix of the keys, without a slash at either end. It may be empty. */
  readonly path: string
  readonly region?: string
  readonly keyId: string
  readonly secretKey: string
  readonly sessionToken?: string
  /** The bucket is a part of the host name instead of the path. */
  readonly isVirtualHost?: true
  /** A file on the node with additional CA certificates (RESTIC_CACERT). */
  readonly certificatePath?: string
}

type Variables = ReadonlyMap<string, string>

const knownNames = [
  ...['RESTIC_REPOSITORY', 'RESTIC_PASSWORD', 'RESTIC_CACERT', 'SKEP_NODE', 'SKEP_BUCKET_LOOKUP'],
  ...['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_SESSION_TOKEN'],
  ...['AWS_DEFAULT_REGION', 'AWS_REGION'],
]

/** Throws `invalid-argument` with a message that follows the words "the target is invalid:". */
export function parseTarget(secret: Uint8Array): BackupTarget {
  const variables = parseVariables(secret)
  const location = parseLocation(required(variables, 'RESTIC_REPOSITORY'), variables)
  return {
    location: { ...location, ...defined({ node: variables.get('SKEP_NODE') }) },
    password: required(variables, 'RESTIC_PASSWORD'),
  }
}

/** A deployment compares each of its new targets with all secrets. */
const parsed = new WeakMap<Uint8Array, BackupTarget | undefined>()

/** Returns undefined unless the secret is a valid target. */
export function validTarget(secret: Uint8Array): BackupTarget | undefined {
  try {
    if (!parsed.has(secret)) parsed.set(secret, parseTarget(secret))
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    parsed.set(secret, undefined)
  }
  return parsed.get(secret)
}

/** Reports whether the target is an S3 or SFTP server that only the node of SKEP_NODE connects to. */
export function isServedStore({ location }: Pick<BackupTarget, 'location'>): boolean {
  return location.type !== 'directory' && location.node !== undefined
}

/** Returns the path under which the node of SKEP_NODE offers the target to other nodes. */
export function servedPathOf({ location }: Pick<BackupTarget, 'location'>): string {
  if (location.type === 'directory') return location.path
  const parts =
    location.type === 's3'
      ? [`${location.origin.replace(/^.*\//, '')}/${location.bucket}/${location.path}`]
      : [[location.user ?? [], location.host].flat().join('@'), location.port ?? [], location.path]
  return cleanPath(`/${location.type}:${parts.flat().join(':')}`)
}

/**
 * Returns the secret for a worker, to which the node of SKEP_NODE offers a server as a directory. Returns
 * undefined for an invalid secret, which may contain credentials too.
 */
export function withoutCredentials(secret: Uint8Array): Uint8Array | undefined {
  const target = validTarget(secret)
  if (target === undefined) return undefined
  if (!isServedStore(target)) return secret
  const lines = [
    `RESTIC_REPOSITORY="${servedPathOf(target)}"`,
    `RESTIC_PASSWORD="${target.password}"`,
    `SKEP_NODE="${target.location.node}"`,
  ]
  return encodeText(lines.join('\n'))
}

/** Returns the target's location for messages. The result contains no credentials. */
export function describeTarget({ location }: Pick<BackupTarget, 'location'>): string {
  const { type, path } = location
  if (type === 's3') return `s3:${location.origin}/${location.bucket}${path && `/${path}`}`
  if (type === 'sftp') return `sftp:${location.host}:${path}`
  return location.node === undefined ? path : `${path} on ${location.node}`
}

/** Identifies the place where a node finds a repository. Without a name, it returns their prefix. */
export function locationOf(
  { location }: Pick<BackupTarget, 'location'>,
  nodeId: string,
  repository = '',
): string {
  const { type, path } = location
  if (type === 'directory' || location.node !== undefined)
    return `${location.node ?? nodeId}:${servedPathOf({ location })}/${repository}`
  if (type === 's3') return `${location.origin}/${location.bucket}/${path}/${repository}`
  return `${location.user ?? ''}@${location.host}:${location.port ?? ''}:${path}/${repository}`
}

/** Returns a warning if the secret is a valid target with lines that Skep ignores. */
export function targetWarning(secret: Uint8Array): string | undefined {
  if (validTarget(secret) === undefined) return undefined
  const ignored = [...parseVariables(secret).keys()].filter((name) => !knownNames.includes(name))
  if (ignored.length === 0) return undefined
  // Any other name may be a part of a password.
  const shown = ignored.map((name) =>
    /^(RESTIC|AWS|B2|SKEP|HTTPS?|NO)_[A-Z_]{1,40}$/.test(name) ? name : 'an unknown variable',
  )
  return `The backup target sets ${[...new Set(shown)].slice(0, 10).join(' and ')}, which Skep ignores. For the supported variables, see docs/backup-targets.md.`
}

function parseVariables(secret: Uint8Array): Variables {
  const text = decodeText(secret)
  if (text === undefined || text.includes('\0')) throw invalid('it is not UTF-8 text')
  const variables = new Map<string, string>()
  for (const [index, line] of text.split('\n').entries()) {
    if (/^\s*(#|$)/.test(line)) continue
    const [, name, value = ''] = /^(?:export\s+)?(\w+)=(.*)$/.exec(line.trim()) ?? []
    if (name === undefined) throw invalid(`line ${index + 1} does not have the form NAME=VALUE`)
    const unquoted = /^(["'])(.*)\1$/.exec(value)?.[2] ?? value
    if (unquoted !== '') variables.set(name, unquoted)
  }
  return variables
}

function parseLocation(text: string, variables: Variables): BackupTarget['location'] {
  if (text.startsWith('s3:')) return parseS3(text.slice('s3:'.length), variables)
  if (text.startsWith('sftp:')) return parseSftp(text.slice('sftp:'.length))
  const path = cleanPath(text.replace(/^local:/, ''))
  if (!/^\/./.test(path)) {
    throw invalid(
      'RESTIC_REPOSITORY must be the absolute path of a directory, sftp:USER@HOST:PATH or s3:HOST/BUCKET/PATH',
    )
  }
  return { type: 'directory', path }
}

function parseSftp(text: string): SftpLocation {
  // The names are restricted, because ssh may pass them to a shell in a ProxyCommand.
  const login = String.raw`(?:(?<user>\w[\w.@+-]*)@)?(?<host>\w[\w.-]*|\[[\da-fA-F:.]+\])`
  const form = text.startsWith('//') ? String.raw`//${login}(?::(?<port>\d{1,5}))?/` : `${login}:`
  const {
    user,
    host,
    port,
    path = '',
  } = new RegExp(`^${form}(?<path>.+)$`).exec(text)?.groups ?? {}
  if (host === undefined || path.startsWith('~')) {
    throw invalid(
      'an SFTP repository must have the form sftp:USER@HOST:PATH or sftp://USER@HOST:PORT/PATH, where a relative PATH starts in the home directory',
    )
  }
  const name = host.replace(/^\[|\]$/g, '')
  return { type: 'sftp', host: name, path: cleanPath(path) || '.', ...defined({ user, port }) }
}

function parseS3(text: string, variables: Variables): S3Location {
  const form =
    /^(?:(https?:)?\/\/)?((?:[\w.-]+|\[[\da-fA-F:.]+\])(?::\d{1,5})?)\/(\w[\w.-]*)(?:\/(.*))?$/
  const [, scheme = 'https:', host, bucket, path = ''] = form.exec(text) ?? []
  if (bucket === undefined || !URL.canParse(`${scheme}//${host}`)) {
    throw invalid(
      'an S3 repository must have the form s3:HOST/BUCKET/PATH or s3:http://HOST:PORT/BUCKET/PATH',
    )
  }
  // Alibaba OSS and Tencent COS refuse requests that have the bucket in the path.
  const usual = /\.(aliyuncs|myqcloud)\.com$/.test(host ?? '') ? 'dns' : 'path'
  const lookup = variables.get('SKEP_BUCKET_LOOKUP') ?? usual
  if (lookup !== 'path' && (lookup !== 'dns' || !URL.canParse(`${scheme}//${bucket}.${host}`))) {
    throw invalid('SKEP_BUCKET_LOOKUP must be "path", or "dns" if the server has a host name')
  }
  return {
    type: 's3',
    origin: `${scheme}//${host}`,
    bucket,
    path: cleanPath(path).replace(/^\//, ''),
    keyId: required(variables, 'AWS_ACCESS_KEY_ID'),
    secretKey: required(variables, 'AWS_SECRET_ACCESS_KEY'),
    ...defined({
      region: variables.get('AWS_DEFAULT_REGION') ?? variables.get('AWS_REGION'),
      sessionToken: variables.get('AWS_SESSION_TOKEN'),
      isVirtualHost: lookup === 'dns' ? (true as const) : undefined,
      certificatePath: variables.get('RESTIC_CACERT'),
    }),
  }
}

function cleanPath(path: string): string {
  const parts = path.split('/').filter((part) => part !== '' && part !== '.')
  if (parts.includes('..')) throw invalid('the path in RESTIC_REPOSITORY must not contain ".."')
  return (path.startsWith('/') ? '/' : '') + parts.join('/')
}

function required(variables: Variables, name: string): string {
  const value = variables.get(name)
  if (value === undefined) throw invalid(`it does not set ${name}`)
  return value
}

function invalid(problem: string): CodedError {
  return new CodedError('invalid-argument', problem)
}
