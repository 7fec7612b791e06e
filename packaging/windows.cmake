# The Windows part of CMakeLists.txt. There is no shell to run install.sh, so programs link Cargo's
# libraries directly, and CMake fills in the templates.
set(shared "${built}/${shared_name}")
set(static "${built}/${static_name}")
set_property(TARGET onceflight::onceflight PROPERTY IMPORTED_IMPLIB "${built}/${implib_name}")

# A function keeps the names of the placeholders out of the project's scope.
function(onceflight_fill_templates directory)
  set(VERSION "${PROJECT_VERSION}")
  set(SHARED "bin/${shared_name}")
  set(IMPLIB "${libdir}/${implib_name}")
  set(STATIC "${libdir}/${static_name}")
  set(STATIC_OPTIONS "")
  set(CMAKE_STATIC_LIBS "${static_libs}")
  string(REGEX REPLACE "[^/]+" ".." LIBDIR_TO_PREFIX "${libdir}")
  foreach(name onceflight-config.cmake onceflight-config-version.cmake)
    configure_file("packaging/${name}.in" "${directory}/${name}" @ONLY)
  endforeach()
endfunction()

if(ONCEFLIGHT_INSTALL)
  onceflight_fill_templates("${PROJECT_BINARY_DIR}/stage/onceflight")
  install(PROGRAMS "${shared}" DESTINATION bin)
  install(FILES "${static}" "${built}/${implib_name}" DESTINATION "${libdir}")
  install(DIRECTORY "${PROJECT_BINARY_DIR}/stage/onceflight" DESTINATION "${libdir}/cmake")
endif()
