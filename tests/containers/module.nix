# Evaluates packaging/module.nix for some options, without nixpkgs. The few functions of `lib` below check no types.
# The flake's check `module` runs the module in a real NixOS.
{
  api ? { },
  settings ? { },
  openFirewall ? true,
}:
with builtins;
let
  lib = {
    inherit filter concatStringsSep;
    hasPrefix = prefix: text: substring 0 (stringLength prefix) text == prefix;
    last = list: elemAt list (length list - 1);
    mkEnableOption = _: { default = false; };
    mkIf = condition: value: if condition then value else null;
    mkOption = option: option;
    optionalAttrs = condition: set: if condition then set else { };
    splitString = separator: text: filter isString (split separator text);
    toInt = fromJSON;
  };

  module = import ../../packaging/module.nix { self = null; } {
    inherit lib;
    pkgs.formats.toml = _: { generate = _: contents: contents; };
    config.services.duet = {
      enable = true;
      inherit openFirewall;
      api = mapAttrs (_: option: option.default) module.options.services.duet.api // api;
      settings = { tls = { cert = "node.pem"; key = "node.key"; }; } // settings;
    };
  };
  inherit (module) config;
in
{
  api = config.environment.etc."duet/duetd.toml".source.api or null;
  ports = config.networking.firewall.allowedTCPPorts;
  errors = map (failed: failed.message) (filter (check: !check.assertion) config.assertions);
}
