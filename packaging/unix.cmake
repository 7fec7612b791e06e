# The Unix part of CMakeLists.txt. Programs link a staged installation, so they get the same libraries
# as from `make install`.
set(stage "${PROJECT_BINARY_DIR}/stage")
set(lib "${stage}/${libdir}")
set(static "${lib}/libonceflight.a")
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS build.rs)
file(STRINGS build.rs abi REGEX "^const ABI_VERSION")
string(REGEX REPLACE ".*= ([0-9]+).*" "\\1" abi "${abi}")
if(APPLE)
  set(shared "${lib}/libonceflight.${abi}.dylib")
  set(soname "@rpath/libonceflight.${abi}.dylib")
  set(links "${lib}/libonceflight.dylib")
else()
  set(shared "${lib}/libonceflight.so.${abi}.${PROJECT_VERSION}")
  set(soname "libonceflight.so.${abi}")
  set(links "${lib}/libonceflight.so" "${lib}/${soname}")
endif()
set_property(TARGET onceflight::onceflight PROPERTY IMPORTED_SONAME "${soname}")

file(GLOB installed_sources include/* packaging/*.in)
add_custom_command(OUTPUT "${shared}" "${static}"
  COMMAND "${CMAKE_COMMAND}" -E remove_directory "${stage}"
  COMMAND "${CMAKE_COMMAND}" -E env "DESTDIR=${stage}" "LIBDIR=${libdir}"
    "CROSS_COMPILE=${binutils_prefix}" sh "${PROJECT_SOURCE_DIR}/packaging/install.sh" / "${built}"
  DEPENDS ${cargo_outputs} packaging/install.sh ${installed_sources}
  COMMENT "Staging onceflight"
  VERBATIM)

# Installing the whole staging directory would change the permissions of existing directories.
if(ONCEFLIGHT_INSTALL)
  install(PROGRAMS "${shared}" DESTINATION "${libdir}")
  install(FILES "${static}" ${links} DESTINATION "${libdir}")
  install(FILES "${lib}/pkgconfig/onceflight.pc" DESTINATION "${libdir}/pkgconfig")
  install(DIRECTORY "${lib}/cmake/onceflight" DESTINATION "${libdir}/cmake")
  install(DIRECTORY "${stage}/share/onceflight" DESTINATION share)
endif()
