# The oldest Ruby that the recipes run on is that of Debian 12.
AllCops:
  TargetRubyVersion: 3.1
  NewCops: enable
  SuggestExtensions: false
