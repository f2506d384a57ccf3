// Converts `security_opt`, which has the syntax of Docker's `--security-opt`, to the privileges of
// a service.
//
//   no-new-privileges:true    seccomp:unconfined      apparmor:unconfined    label:disable
//                             seccomp:./profile.json                         label:user:USER, role, type, level
//
// The first colon of an option may also be "=". Services cannot express named AppArmor profiles or
// `systempaths`, so those options are ignored with a warning.

/** One parsed security option. */
export type SecurityOption =
  | { readonly type: 'no-new-privileges'; readonly isOn: boolean }
  | { readonly type: 'seccomp'; readonly mode: 'default' | 'unconfined' }
  | { readonly type: 'seccomp'; readonly mode: 'custom'; readonly path: string }
  | { readonly type: 'apparmor'; readonly mode: 'default' | 'disabled' }
  | { readonly type: 'label'; readonly part: string; readonly value: string }
  | { readonly type: 'unknown' }

export function parseSecurityOption(option: string): SecurityOption {
  const [, name = '', value = ''] = /^([^:=]*)[:=]?([\s\S]*)$/.exec(option) ?? []
  switch (name) {
    case 'no-new-privileges':
      if (!['', 'true', 'false'].includes(value)) return { type: 'unknown' }
      return { type: name, isOn: value !== 'false' }
    case 'seccomp':
      if (value === 'unconfined') return { type: name, mode: value }
      if (value === 'builtin') return { type: name, mode: 'default' }
      return value === '' ? { type: 'unknown' } : { type: name, mode: 'custom', path: value }
    case 'apparmor':
      if (value === 'unconfined') return { type: name, mode: 'disabled' }
      return value === 'docker-default' ? { type: name, mode: 'default' } : { type: 'unknown' }
    case 'label': {
      const [, part = '', word = ''] =
        /^(disable|user|role|type|level)(?::(.+))?$/.exec(value) ?? []
      const isWhole = part !== '' && (part === 'disable') === (word === '')
      return isWhole ? { type: name, part, value: word } : { type: 'unknown' }
    }
    default:
      return { type: 'unknown' }
  }
}

/**
 * Returns the API's Privileges object, which is empty if no option applies. `profile` returns the
 * contents of a seccomp profile in base64.
 */
export function securityPrivileges(
  options: readonly string[],
  profile: (path: string) => string,
): Readonly<Record<string, unknown>> {
  const privileges: Record<string, unknown> = {}
  const labels: Record<string, unknown> = {}
  for (const wish of options.map(parseSecurityOption)) {
    if (wish.type === 'no-new-privileges') privileges['NoNewPrivileges'] = wish.isOn
    if (wish.type === 'apparmor') privileges['AppArmor'] = { Mode: wish.mode }
    if (wish.type === 'seccomp') {
      const text = wish.mode === 'custom' ? { Profile: profile(wish.path) } : {}
      privileges['Seccomp'] = { Mode: wish.mode, ...text }
    }
    if (wish.type !== 'label') continue
    if (wish.part === 'disable') labels['Disable'] = true
    else labels[wish.part.replace(/^./, (letter) => letter.toUpperCase())] = wish.value
    privileges['SELinuxContext'] = labels
  }
  return privileges
}

/**
 * Returns the path of the seccomp profile in an option, or undefined if the option specifies no
 * profile.
 */
export function profilePath(option: string): string | undefined {
  const wish = parseSecurityOption(option)
  return wish.type === 'seccomp' && wish.mode === 'custom' ? wish.path : undefined
}
