// Converts the number of a device (st_rdev) as makedev(3) does. The minor number is split around the
// twelve bits of the major number.

export function joinDeviceNumber(major: number, minor: number): number {
  return (((major & 0xfff) << 8) | (minor & 0xff) | ((minor & 0xf_ff00) << 12)) >>> 0
}

export function splitDeviceNumber(device: number): {
  readonly major: number
  readonly minor: number
} {
  return { major: (device >>> 8) & 0xfff, minor: (device & 0xff) | ((device >>> 12) & 0xf_ff00) }
}
