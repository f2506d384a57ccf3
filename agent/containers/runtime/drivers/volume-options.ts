// Converts the options of Docker's `local` volume driver to the arguments of mount(2).
//
//   type     the file system, such as nfs, cifs or tmpfs; a bind mount ignores it
//   device   the source, such as :/export, //server/share or /srv/data
//   o        the options of mount(8), separated by commas
//
// The value of `o` may contain a password, so no message includes it.

import { CodedError } from '../../../../core/base/error.ts'
import { splitMountOptions } from '../../../../core/spec/mount-options.ts'
import { MS_BIND } from '../../../../net/linux/constants.ts'

export type VolumeOptions = Readonly<Record<string, string>>

export interface MountRequest {
  readonly type: string
  readonly device: string
  readonly flags: number
  /** The options that the file system interprets itself. */
  readonly data: readonly string[]
}

export const MS_RDONLY = 1

/** The kernel reads at most one page of options. */
const dataBytesMax = 4_095

/**
 * Reports whether a volume with these options mounts a file system. As in Docker, a volume whose
 * options are all empty is a plain volume.
 */
export function hasOptions(options: VolumeOptions): boolean {
  return Object.values(options).some((value) => value !== '')
}

/** Parses the options of a volume. Throws `invalid-argument` or `not-supported`. */
export function parseVolumeOptions(options: VolumeOptions): MountRequest {
  const { type, device = '', o = '', size, ...others } = options
  const [unknown] = Object.keys(others)
  if (unknown !== undefined) {
    throw invalid(`invalid option: ${JSON.stringify(unknown)}; use type, device and o`)
  }
  if (size !== undefined) {
    const text = `the volume option "size" is not supported, because the built-in runtime has no disk quotas; for a tmpfs, use o=size=${size}`
    throw new CodedError('not-supported', text)
  }
  if (device === '') throw invalid('missing required option: "device"')
  if (type === undefined) throw invalid('missing required option: "type"')
  if (`${type}${device}${o}`.includes('\0')) throw invalid('a volume option contains a zero byte')
  if (Buffer.byteLength(o) > dataBytesMax) {
    throw invalid(`the volume option "o" is longer than ${dataBytesMax} bytes; shorten it`)
  }
  const request = { type, device, ...splitOptions(o) }
  checkDevice(request)
  return request
}

function splitOptions(text: string): Pick<MountRequest, 'flags' | 'data'> {
  // In a CIFS password, two commas stand for one literal comma.
  return splitMountOptions(text.match(/pass(?:word2?)?=(?:[^,]|,,)*|[^,]+/g) ?? [])
}

function checkDevice(request: MountRequest): void {
  const { type, device } = request
  if (isBind(request)) {
    if (device.startsWith('/')) return
    throw invalid(`the device of a bind volume must be an absolute path, but it is ${device}`)
  }
  if (type === '' || type === 'none') {
    throw invalid(`a volume of type "${type}" needs the option o=bind`)
  }
  if (!isCifs(request)) return
  const host = cifsHostOf(device)
  if (host.includes('@')) {
    throw invalid(
      "credentials not allowed in CIFS device URL, include 'username' and 'password' in 'o='",
    )
  }
  if (/^([^:]*|\[.*\]):\d+$/.test(host)) {
    throw invalid("port not allowed in CIFS device URL, include 'port' in 'o='")
  }
}

export function isBind({ flags }: MountRequest): boolean {
  return (flags & MS_BIND) !== 0
}

export function isNfs({ type }: MountRequest): boolean {
  return type === 'nfs' || type === 'nfs4'
}

function isCifs({ type }: MountRequest): boolean {
  return type === 'cifs' || type === 'smb3'
}

function cifsHostOf(device: string): string {
  return /^\/\/([^/]*)/.exec(device)?.[1] ?? ''
}

/** Returns the name or address of the NFS or CIFS server, or '' if the request names no server. */
export function serverOf(request: MountRequest): string {
  if (isBind(request) || !(isNfs(request) || isCifs(request))) return ''
  const given = request.data.find((option) => option.startsWith('addr='))?.slice('addr='.length)
  return given ?? (isCifs(request) ? cifsHostOf(request.device) : '')
}

/** Sets the server's IP address, because the kernel does not resolve host names. */
export function withAddress(request: MountRequest, address: string): MountRequest {
  const others = request.data.filter((option) => !option.startsWith('addr='))
  return { ...request, data: [`addr=${address}`, ...others] }
}

/** Describes the source of a mount for messages. */
export function describeSource(request: MountRequest): string {
  if (isBind(request)) return `the directory ${request.device}`
  const server = serverOf(request)
  const device = request.device.replace(/\/\/[^/]*@/, '//')
  return `${request.type} ${device}${server === '' ? '' : ` on ${server}`}`
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
